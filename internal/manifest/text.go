package manifest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"unicode/utf16"
	"unicode/utf8"
)

// DecodeText turns a file as editors save it into UTF-8 with LF line ends and no byte order mark. It takes UTF-8 and
// UTF-16, with LF, CRLF or CR. Text that is already clean is not copied.
func DecodeText(text []byte) ([]byte, error) {
	if order := detectUTF16(text); order != nil {
		var err error
		text, err = decodeUTF16(text, order)
		if err != nil {
			return nil, err
		}
	}

	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	// A mark at the start of a later line comes from files that were concatenated.
	for _, lineEnd := range []string{"\r\n", "\r", "\n\ufeff"} {
		if bytes.Contains(text, []byte(lineEnd)) {
			text = bytes.ReplaceAll(text, []byte(lineEnd), []byte("\n"))
		}
	}

	return text, nil
}

// detectUTF16 goes by the byte order mark, or by a first character that is ASCII (YAML 1.2, section 5.2).
func detectUTF16(text []byte) binary.ByteOrder {
	if len(text) < 2 {
		return nil
	}
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if first := order.Uint16(text); first == '\ufeff' || first < utf8.RuneSelf {
			return order
		}
	}
	return nil
}

func decodeUTF16(text []byte, order binary.ByteOrder) ([]byte, error) {
	decoded := make([]byte, 0, len(text)/2)
	for len(text) >= 2 {
		r, size := rune(order.Uint16(text)), 2
		if utf16.IsSurrogate(r) && len(text) >= 4 {
			r, size = utf16.DecodeRune(r, rune(order.Uint16(text[2:]))), 4
		}
		if r == 0 || utf16.IsSurrogate(r) || (size == 4 && r == utf8.RuneError) {
			break
		}
		decoded, text = utf8.AppendRune(decoded, r), text[size:]
	}

	if len(text) > 0 {
		return nil, fmt.Errorf("line %d: neither UTF-8 nor valid UTF-16", 1+bytes.Count(decoded, []byte("\n")))
	}

	return decoded, nil
}
