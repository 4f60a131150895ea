import json
import os

SECRET_KEY = "only for tests"
USE_TZ = True
INSTALLED_APPS = ["relay.django", "shop"]
globals().update(json.loads(os.environ["SHOP"]))
