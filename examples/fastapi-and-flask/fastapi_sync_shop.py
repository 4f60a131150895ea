import os
from collections.abc import AsyncIterator, Iterator
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException
from relay.celery import bind
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from models import Order
from tasks import send_receipt

engine = create_engine(os.environ["DATABASE_URL"])
app = FastAPI()


# A plain `def`, so that closing the session does not block the event loop.
def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


# It must be `async def`, or the endpoint would not see the binding.
async def get_session(session: Annotated[Session, Depends(open_session)]) -> AsyncIterator[Session]:
    with bind(session):
        yield session


@app.post("/orders/{total}")
def create_order(total: int, session: Annotated[Session, Depends(get_session)]) -> None:
    session.add(order := Order(total=total))
    session.flush()
    send_receipt.delay(order.id)
    if total > 100:
        raise HTTPException(400)
    session.commit()
