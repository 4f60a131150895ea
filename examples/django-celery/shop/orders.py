from django.db import transaction

from shop.models import Order
from shop.tasks import send_receipt


@transaction.atomic
def place_order(email: str, paid: bool = True) -> None:
    order = Order.objects.create(email=email)
    send_receipt.delay(order.id)
    if not paid:
        transaction.set_rollback(True)
