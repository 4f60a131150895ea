"""Responses of SNS, for a scripted HTTP receiver."""

from tests.servers.webhooks import Raw

ACCOUNT = "arn:aws:sns:eu-central-1:123456789012"
OK = b"HTTP/1.0 200 OK\r\n\r\n"
ACCEPTED = Raw(
    [OK, b"<R><PublishBatchResult><Successful><member><Id>0</Id></member></Successful></PublishBatchResult></R>"]
)


def refusal(status, code, text):
    body = f"<ErrorResponse><Error><Code>{code}</Code><Message>{text}</Message></Error></ErrorResponse>".encode()
    return Raw([b"HTTP/1.1 %d No\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body)])
