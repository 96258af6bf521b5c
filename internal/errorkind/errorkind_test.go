package errorkind

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"testing"
)

func TestErrorKeepsItsTextAndItsFirstKind(t *testing.T) {
	older := List{{"missing", fs.ErrNotExist}, {"closed", fs.ErrClosed}, {"closed", io.ErrClosedPipe}}
	newer := append(List{{"exists", fs.ErrExist}}, older...)

	for _, c := range []struct{ sent, want error }{
		{fmt.Errorf("opening 100%%d: %w", fs.ErrNotExist), fs.ErrNotExist},
		{errors.Join(fs.ErrClosed, fs.ErrNotExist), fs.ErrNotExist},
		{io.ErrClosedPipe, fs.ErrClosed},
		{fs.ErrExist, nil},
		{io.EOF, nil},
	} {
		got := New(c.sent.Error(), older.Find(newer.NameOf(c.sent)))
		if got.Error() != c.sent.Error() || !errors.Is(errors.Unwrap(got), c.want) {
			t.Errorf("%q arrives as %q of the kind %v; want %v", c.sent, got, errors.Unwrap(got), c.want)
		}
	}
}
