import os
from typing import Any

from flask import Flask, Response, abort
from flask_sqlalchemy import SQLAlchemy
from relay.celery import bind

from models import Base, Order
from tasks import send_receipt

db = SQLAlchemy(model_class=Base)


class Shop(Flask):
    def full_dispatch_request(self, *args: Any) -> Response:
        with bind(db.session):
            return super().full_dispatch_request(*args)


app = Shop(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["DATABASE_URL"]
db.init_app(app)


@app.post("/orders/<int:total>")
def create_order(total: int) -> dict[str, int]:
    db.session.add(order := Order(total=total))
    db.session.flush()
    send_receipt.delay(order.id)
    if total > 100:
        abort(400)
    db.session.commit()
    return {"id": order.id}
