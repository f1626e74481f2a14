"""Reads bodies with Python's json. parseWithProgram in parsers_test.go describes the input and the output."""

import json
import re
import sys


def describe(value, path):
    for name in path.split("."):
        if value is None:
            break
        if not isinstance(value, dict):
            return "<no object>"
        value = value.get(name)

    if value is None:
        return ""
    if isinstance(value, bool):
        return "<true>" if value else "<false>"
    if isinstance(value, str):
        return "<lone surrogate>" if re.search("[\ud800-\udfff]", value) else value
    if isinstance(value, (int, float)):
        return str(value)
    return "<object or array>"


for line in sys.stdin:
    try:
        document = json.loads(bytes.fromhex(line))
    except (ValueError, RecursionError):
        print("null")
    else:
        print(json.dumps([describe(document, path) for path in sys.argv[1:]]))
