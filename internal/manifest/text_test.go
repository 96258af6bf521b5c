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

func FuzzDecodeText(f *testing.F) {
	f.Add("kind: Pod\n---\n\nname: é😀\n")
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
			little, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(text)))
			big, _ := binary.Append(nil, binary.BigEndian, utf16.Encode([]rune(text)))
			for _, saved := range [][]byte{[]byte(text), little, big} {
				if got, err := DecodeText(saved); err != nil || string(got) != clean {
					t.Errorf("%q gives %q, %v", saved, got, err)
				}
			}
		}
	})
}
