"""Decodes text files, in whatever encoding people have saved them."""

import codecs
import re
from collections.abc import Iterable
from itertools import chain

from scuttled.errors import DataError

_BYTE_ORDER_MARKS = (  # UTF-32 comes first, since its mark begins like that of UTF-16
    (codecs.BOM_UTF8, "UTF-8-SIG"),
    (codecs.BOM_UTF32_LE, "UTF-32"),
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)


def decode_text(content: bytes) -> str:
    """Decode a text file in any of the usual encodings. Raises DataError if it is not text."""
    try:
        return content.decode(encoding_of([content]))
    except UnicodeDecodeError as error:
        raise DataError(f"not {error.encoding}: {error.reason}") from None
    except UnicodeError as error:
        raise DataError(str(error)) from None


def encoding_of(pieces: Iterable[bytes]) -> str:
    """Return the encoding of a text: that of its byte order mark, else UTF-8 or UTF-16.

    A text that is neither is Windows-1252. Raises DataError if it has a NUL byte, as binary files
    have, and UnicodeError if no encoding fits.
    """
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    line = 1
    has_utf8 = False
    stray = ""  # the first byte that is not UTF-8, and its line, for the error
    for number, piece in enumerate(chain(pieces, [b""])):
        if number == 0:
            for mark, encoding in _BYTE_ORDER_MARKS:
                if piece.startswith(mark):
                    return encoding
            # In UTF-16, the high byte of most characters is zero, and so is that of a line end.
            for encoding, high in (("UTF-16-LE", piece[1::2]), ("UTF-16-BE", piece[::2])):
                if high.count(0) > len(high) // 2 and b"\n" not in high:
                    return encoding
        if (offset := piece.find(0)) >= 0:
            raise DataError(f"line {line + piece.count(10, 0, offset)}: invalid NUL byte")
        text = decoder.decode(piece, final=not piece)
        if not text.isascii():
            # Windows-1252 has no character for five of the stray bytes.
            is_utf8 = re.search("[^\0-\x7f\udc80-\udcff]|[\udc81\udc8d\udc8f\udc90\udc9d]", text)
            has_utf8 = has_utf8 or is_utf8 is not None
            if not stray and (match := re.search("[\udc80-\udcff]", text)):
                stray_line = line + text.count("\n", 0, match.start())
                stray = f"line {stray_line}: the byte 0x{ord(match[0]) - 0xDC00:02x}"
        line += piece.count(10)
    if stray and has_utf8:
        raise UnicodeError(f"{stray} is not UTF-8, and the text is not Windows-1252 either")
    return "Windows-1252" if stray else "UTF-8"
