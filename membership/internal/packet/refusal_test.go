package packet

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/iotest"
)

func FuzzRefusal(f *testing.F) {
	for r := range byte(len(refusals) + 1) {
		f.Add(append([]byte(refusalPrefix), r))
	}

	f.Add([]byte("an answer with \xff in it"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var told, want Refusal
		got, err := io.ReadAll(DetectRefusal(&recorder{in: iotest.OneByteReader(bytes.NewReader(b))}, func(r Refusal) {
			told = r
		}))

		if rest, ok := bytes.CutPrefix(b, []byte(refusalPrefix)); ok && len(rest) > 0 && int(rest[0]) < len(refusals) {
			want = Refusal(rest[0])
		}

		if told != want || want != notRefused && !errors.Is(err, want.Unwrap()) ||
			len(b) > 0 && b[0] != 0xff && !bytes.Equal(got, b) {
			t.Errorf("%q reads as %q, refusal %d, %v", b, got, told, err)
		}
	})
}
