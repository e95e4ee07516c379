"""The text that a preview must show for a value. The digits come from pyarrow."""

import json
import math
from decimal import Decimal

import pyarrow as pa
from pyarrow import types


def quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def floating(value: pa.Scalar) -> str:
    if not math.isfinite(value.as_py()):
        return json.dumps(value.as_py())
    if types.is_float16(value.type):
        value = value.cast(pa.float64())
    number = Decimal(value.cast(pa.string()).as_py()).normalize()
    largest = 2**24 if types.is_float32(value.type) else 2**53 - 1
    is_plain = number == 0 or Decimal("1e-6") <= abs(number) <= largest
    return format(number, "f" if is_plain else "e")


def binary(data: bytes) -> str:
    decoded = data.decode(errors="surrogateescape")
    return quote(decoded) if decoded.isprintable() else f"0x{data.hex()}"


def text(value: pa.Scalar) -> str:
    kind = value.type
    if not value.is_valid:
        return "null"
    if isinstance(kind, pa.BaseExtensionType):
        return str(value.as_py())
    if types.is_dictionary(kind):
        return text(value.value)
    if types.is_map(kind):
        members = (f"{text(pair[0])}: {text(pair[1])}" for pair in value.values)
        return "{" + ", ".join(members) + "}"
    if types.is_struct(kind):
        members = (f"{quote(f.name)}: {text(value[at])}" for at, f in enumerate(kind))
        return "{" + ", ".join(members) + "}"
    if types.is_nested(kind):
        return "[" + ", ".join(map(text, value.values)) + "]"
    if types.is_floating(kind):
        return floating(value)
    if types.is_decimal(kind):
        return format(value.as_py(), "f")
    if types.is_duration(kind):
        return f"{value.value} {kind.unit}"
    if types.is_timestamp(kind) and kind.tz:
        return text(value.cast(pa.timestamp(kind.unit))) + "Z"
    if isinstance(value, pa.StringScalar):
        return quote(value.as_py())
    if isinstance(value, pa.BinaryScalar):
        return binary(value.as_py())
    return str(value.cast(pa.string()))


def cell(value: pa.Scalar) -> str:
    """A mark is written in angle quotes."""
    if not value.is_valid:
        return "«null»"
    if types.is_dictionary(value.type):
        return cell(value.value)
    shown = str(value) if isinstance(value, pa.StringScalar) else text(value)
    # A cell holds 500 UTF-16 code units.
    kept = shown.encode("utf-16-le")[:1000].decode("utf-16-le", errors="ignore")
    return shown if kept == shown else f"{kept}…«truncated»"
