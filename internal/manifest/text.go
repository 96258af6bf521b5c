package manifest

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ReadText reads a file and applies [DecodeText].
func ReadText(path string) ([]byte, error) {
	saved, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	text, err := DecodeText(saved)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// DecodeText turns a file as editors save it into UTF-8 with LF line ends and no byte order mark. It takes UTF-8, and
// UTF-16 with a byte order mark, with LF, CRLF or CR.
func DecodeText(saved []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), saved)
	if err != nil {
		return nil, fmt.Errorf("decoding the text: %w", err)
	}
	if err := checkDecoded(saved, text); err != nil {
		return nil, err
	}

	// A mark at the start of a later line comes from files that were concatenated.
	for _, lineEnd := range []string{"\r\n", "\r", "\n\ufeff"} {
		if bytes.Contains(text, []byte(lineEnd)) {
			text = bytes.ReplaceAll(text, []byte(lineEnd), []byte("\n"))
		}
	}

	return text, nil
}

// checkDecoded rejects damaged UTF-16 and other encodings, of which the decoder makes U+FFFD and zeros.
func checkDecoded(saved, text []byte) error {
	if bytes.IndexByte(saved[:min(len(saved), 2)], 0) >= 0 {
		return errors.New("line 1: neither UTF-8 nor UTF-16 with a byte order mark")
	}
	if bytes.HasSuffix(saved, text) { // UTF-8 passes unchanged
		return nil
	}

	damage := "\x00\ufffd"
	if bytes.Contains(saved, []byte{0xfd, 0xff}) || bytes.Contains(saved, []byte{0xff, 0xfd}) { // its own U+FFFD
		damage = "\x00"
	}

	if at := bytes.IndexAny(text, damage); at >= 0 {
		return fmt.Errorf("line %d: neither UTF-8 nor valid UTF-16", 1+bytes.Count(text[:at], []byte("\n")))
	}
	return nil
}
