import sqlalchemy as sa
from alembic import op
from relay import migrate

revision = "0001"
down_revision = None


def upgrade() -> None:
    op.create_table(
        "orders", sa.Column("id", sa.Integer, primary_key=True), sa.Column("total", sa.Integer, nullable=False)
    )
    migrate(op.get_bind())
