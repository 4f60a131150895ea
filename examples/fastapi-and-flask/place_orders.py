"""Sends two requests to the FastAPI shop, without a web server. The shop refuses a total above 100."""

from fastapi.testclient import TestClient

from fastapi_shop import app

with TestClient(app) as client:
    for total in (500, 10):
        print(f"POST /orders/{total}:", client.post(f"/orders/{total}").status_code)
