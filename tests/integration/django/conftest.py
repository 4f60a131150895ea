from tests.harness.django_site import python, site  # noqa: F401
