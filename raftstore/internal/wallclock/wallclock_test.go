package wallclock

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

func TestBoundsContainTheTimeDespiteAMinority(t *testing.T) {
	rng, start := rand.New(rand.NewPCG(1, 1)), time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	upTo := func(d time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(d))) }

	for range 2000 {
		voters := 1 + rng.IntN(9)
		quorum := voters/2 + 1

		readings := Poll{}
		for i := range quorum + rng.IntN(voters-quorum+1) {
			held := upTo(time.Second)
			readAt := start.Add(upTo(time.Millisecond) + held)
			shown := readAt
			if i < quorum-1 {
				shown = shown.Add(upTo(2*time.Hour) - time.Hour)
			}

			var err error
			received := readAt.Add(upTo(time.Millisecond))
			readings[fmt.Sprint(i)], err = DecodeResponse(EncodeResponse(Of(shown), held), start, received)
			if err != nil {
				t.Fatal(err)
			}
		}

		now := start.Add(2*time.Second + upTo(time.Second))
		got, _ := Decide(readings, nil, quorum, now)
		earliest, latest := ToTime(got.Earliest), ToTime(got.Latest)
		if now.Before(earliest) || now.After(latest) {
			t.Fatalf("%v is not between %v and %v", now, earliest, latest)
		}
		if len(readings) == 2*quorum-1 && latest.Sub(earliest) > 5*time.Millisecond {
			t.Fatalf("with a quorum of correct clocks, the uncertainty is %v", latest.Sub(earliest))
		}
	}
}

func FuzzDecodeResponse(f *testing.F) {
	sent := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	f.Add(EncodeResponse(Of(sent), time.Millisecond))

	f.Fuzz(func(t *testing.T, response []byte) {
		r, err := DecodeResponse(response, sent, sent.Add(time.Second))
		later := r.At(sent.Add(time.Hour))
		if err == nil && (later.Earliest > later.Latest || later.Latest < r.Latest) {
			t.Errorf("%+v becomes %+v", r, later)
		}
	})
}
