"""A second service. It shares no code and no database with the shop."""

from relay.jobs import job


@job(kind="order.paid")
def book_sale(order_id: int) -> None:
    print(f"booked order {order_id}")
