import com.amazon.sqs.javamessaging.AmazonSQSExtendedClient;
import com.amazon.sqs.javamessaging.ExtendedClientConfiguration;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.HexFormat;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.sqs.SqsClient;

/**
 * Receives and deletes up to ten messages with Amazon's extended client, and prints the SHA-256 of each body.
 * The arguments are the endpoints of SQS and S3, the bucket, the queue's URL, and "keep" or "default".
 */
public class ExtendedClient {
    public static void main(String[] args) throws Exception {
        var s3 = S3Client.builder().endpointOverride(URI.create(args[1])).forcePathStyle(true).build();
        var config = args[4].equals("keep")
                ? new ExtendedClientConfiguration().withPayloadSupportEnabled(s3, args[2], false)
                : new ExtendedClientConfiguration().withPayloadSupportEnabled(s3, args[2]);
        var sqs = new AmazonSQSExtendedClient(SqsClient.builder().endpointOverride(URI.create(args[0])).build(), config);
        for (var message : sqs.receiveMessage(request -> request.queueUrl(args[3]).maxNumberOfMessages(10)).messages()) {
            var body = message.body().getBytes(StandardCharsets.UTF_8);
            System.out.println(HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(body)));
            sqs.deleteMessage(request -> request.queueUrl(args[3]).receiptHandle(message.receiptHandle()));
        }
    }
}
