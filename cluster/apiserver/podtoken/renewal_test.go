package podtoken

import (
	"path/filepath"
	"testing"
	"time"
)

func TestTokensAreRenewedByTheServersClock(t *testing.T) {
	for _, lead := range []time.Duration{0, 48 * time.Hour, -48 * time.Hour} { // over the holder's clock
		issued := time.Now().UTC().Add(lead)
		held := &heldGrant{file: filepath.Join(t.TempDir(), grantFile)}
		if err := held.recordGrant(grant{Time: issued, RenewIn: 30 * time.Minute}); err != nil {
			t.Fatal(err)
		}

		for age, want := range map[time.Duration]bool{-time.Hour: true, time.Minute: false, 30 * time.Minute: true} {
			if got := held.isDue(grant{Time: issued.Add(age)}); got != want {
				t.Errorf("with a lead of %v and an age of %v, isDue is %v", lead, age, got)
			}
		}
	}
}

func TestACertificateFromTheFutureIsRefreshedOnceAMinute(t *testing.T) {
	now := time.Now()
	c := credential{NotBefore: now.Add(48 * time.Hour), RefreshAt: now.Add(60 * time.Hour), obtained: now}

	for later, want := range map[time.Duration]bool{
		time.Second: false, time.Minute: true, 48 * time.Hour: false, 60 * time.Hour: true,
	} {
		if got := c.isDue(now.Add(later)); got != want {
			t.Errorf("after %v, isDue is %v", later, got)
		}
	}
}
