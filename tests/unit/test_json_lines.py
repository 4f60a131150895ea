"""The harness reads what a killed writer has left behind."""

import json

from tests.harness.json_lines import read_json_lines


def test_only_the_interrupted_object_is_skipped_wherever_its_write_ends(tmp_path):
    first, second = ({"id": number, "data": '{"id": 0}', "headers": {"id": {}}} for number in (1, 2))
    interrupted, file = json.dumps(first), tmp_path / "copies.jsonl"
    for length in range(len(interrupted) + 1):
        file.write_text(f"{interrupted[:length]}{json.dumps(second)}\n{interrupted[:length]}")
        assert read_json_lines(file) == [second]
