package contender

import (
	"context"
	"testing"
	"time"
)

// fixedTTL reports the same remaining time for all keys.
type fixedTTL struct {
	Expirer
	remaining time.Duration
}

func (f fixedTTL) GetWithTTL(context.Context, string) ([]byte, time.Duration, error) {
	return value, f.remaining, nil
}

func TestVerifyTTLs(t *testing.T) {
	for remaining, isRight := range map[time.Duration]bool{0: false, LongTTL: true, 2 * LongTTL: false} {
		err := verifyTTLs(t.Context(), fixedTTL{remaining: remaining}, []string{"key"}, LongTTL, time.Now())
		if (err == nil) != isRight {
			t.Errorf("with %v left: %v", remaining, err)
		}
	}
}
