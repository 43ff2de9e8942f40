# Settings of openapi-python-client. It knows no bodies with one record on each line, and sends them as bytes.
content_type_overrides:
  application/x-ndjson: application/octet-stream
post_hooks: []
