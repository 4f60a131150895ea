import os

from relay.celery import Celery

celery_app = Celery("shop", broker="redis://localhost:6379/0")
celery_app.conf.outbox_database = os.environ["DATABASE_URL"]


@celery_app.task
def send_receipt(order_id: int) -> None:
    print(f"sending the receipt of order {order_id}")
