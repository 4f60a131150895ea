"""The variable SITE holds a JSON object with the settings that differ, among them DATABASES."""

import json
import os
from pathlib import Path

BASE_DIR = Path(__file__).parents[1]
SECRET_KEY = "only for tests"
USE_TZ = True
INSTALLED_APPS = ["relay.django", "shop"]
TASKS = {"default": {"BACKEND": "relay.django.task_backend.OutboxBackend", "QUEUES": ["default", "mail"]}}
globals().update(json.loads(os.environ["SITE"]))
