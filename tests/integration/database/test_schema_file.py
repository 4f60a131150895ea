from release.schema_file import FILE, generate


def test_the_schema_file_is_what_the_migrations_make():
    assert FILE.read_text(encoding="utf-8") == generate(), "run: make schema"
