package ticketstest

import (
	"errors"
	"io"
	"testing"
	"time"
)

func TestCheckHistory(t *testing.T) {
	take := func(number int) Call { return Call{IsWrite: true, Number: number} }
	read := func(number int) Call { return Call{Number: number} }
	unknown := Call{IsWrite: true, Err: io.EOF}
	refused := Call{IsWrite: true, Err: ErrRefused}

	for name, c := range map[string]struct {
		calls []Call
		want  error
	}{
		"in order":                     {[]Call{read(0), take(1), take(2), read(2)}, nil},
		"an unknown write never lands": {[]Call{unknown, take(1)}, nil},
		"an unknown write lands late":  {[]Call{unknown, take(1), read(2), take(3)}, nil},
		"an unknown write lands twice": {[]Call{unknown, take(2), take(4)}, ErrNotLinearizable},
		"an unknown write lands early": {[]Call{take(2), unknown}, ErrNotLinearizable},
		"a refused write lands":        {[]Call{refused, take(2)}, ErrNotLinearizable},
		"a failed read takes a number": {[]Call{{Err: io.EOF}, take(2)}, ErrNotLinearizable},
		"a number is given twice":      {[]Call{take(1), unknown, take(1)}, ErrNotLinearizable},
		"a stale read":                 {[]Call{take(1), read(0)}, ErrNotLinearizable},
	} {
		for i := range c.calls {
			c.calls[i].Began = time.Unix(int64(i), 0)
			c.calls[i].Ended = time.Unix(int64(i), 1)
		}

		if err := CheckHistory(c.calls); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}
