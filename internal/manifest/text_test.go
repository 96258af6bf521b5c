package manifest

import (
	"encoding/binary"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

func TestDecodeTextNamesTheDamagedLine(t *testing.T) {
	for _, damage := range []string{"b", "\x00\xd8", "\x00\xd8b\x00", "\x00\x00"} {
		_, err := DecodeText([]byte("\xff\xfea\x00\n\x00" + damage))
		if err == nil || !strings.HasPrefix(err.Error(), "line 2") {
			t.Errorf("%q: %v", damage, err)
		}
	}
}

func TestDecodeTextRejectsUTF16WithoutAMark(t *testing.T) {
	for _, saved := range []string{"a\x00b\x00", "\x00a\x00b"} {
		if text, err := DecodeText([]byte(saved)); err == nil {
			t.Errorf("%q gives %q", saved, text)
		}
	}
}

func FuzzDecodeText(f *testing.F) {
	f.Add("kind: Pod\n---\n\nname: é😀\ufffd\n")
	f.Fuzz(func(t *testing.T, clean string) {
		DecodeText([]byte(clean))
		if !utf8.ValidString(clean) || strings.ContainsAny(clean, "\r\x00\ufeff") {
			return
		}

		clean = "#" + clean
		for _, text := range []string{
			clean,
			"\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n"),
			strings.ReplaceAll(clean, "\n", "\r"),
		} {
			wide := utf16.Encode([]rune("\ufeff" + strings.TrimPrefix(text, "\ufeff")))
			little, _ := binary.Append(nil, binary.LittleEndian, wide)
			big, _ := binary.Append(nil, binary.BigEndian, wide)
			for _, saved := range [][]byte{[]byte(text), little, big} {
				if got, err := DecodeText(saved); err != nil || string(got) != clean {
					t.Errorf("%q gives %q, %v", saved, got, err)
				}
			}
		}
	})
}
