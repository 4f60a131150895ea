import psycopg
from relay.jobs import job


@job(max_attempts=5, timeout="30s")
def send_receipt(order_id: int, language: str = "en") -> None:
    print(f"receipt for order {order_id} in {language}")


if __name__ == "__main__":
    with psycopg.connect("postgresql:///shop_jobs") as conn:
        send_receipt.enqueue(conn, 42, language="de")
