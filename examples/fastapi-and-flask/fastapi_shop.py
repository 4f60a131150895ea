import os
from collections.abc import AsyncIterator
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException
from relay.celery import bind
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from models import Order
from tasks import send_receipt

engine = create_async_engine(os.environ["DATABASE_URL"])
app = FastAPI()


# It must be `async def`. FastAPI runs a plain `def` in another thread, and the endpoint would not see the binding.
async def get_session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(engine) as session, bind(session):
        yield session


@app.post("/orders/{total}")
async def create_order(total: int, session: Annotated[AsyncSession, Depends(get_session)]) -> None:
    session.add(order := Order(total=total))
    await session.flush()
    send_receipt.delay(order.id)
    if total > 100:
        raise HTTPException(400)  # Neither the order nor its task is stored.
    await session.commit()
