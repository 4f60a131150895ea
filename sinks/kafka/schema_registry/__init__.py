"""Encodes JSON payloads with the schemas of a Schema Registry, in Confluent's wire format.

Start at `encoder.py`. `registry.py` fetches schemas. `avro.py`, `protobuf.py` and `json_schema.py` encode a payload by
one schema, which `avro_schema.py`, `protobuf_schema.py` and `patterns.py` help to read. All modules but `options.py`
need the extra `schema-registry`.
"""
