package podnet

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Periodic checks alone would need minutes for these rounds.
func TestForwardingIsTurnedOnAgainAtOnce(t *testing.T) {
	scale.Gate(t)

	p := openAmong(t, 1).namespaces
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	ended := make(chan error)
	go func() { ended <- p.maintainRoutes(ctx) }()
	defer func() {
		cancel()
		check(t, <-ended)
	}()

	for round := range 10 {
		path := forwardingPaths[round%2]
		check(t, p.machine.Do(func() error {
			if err := os.WriteFile(path, []byte("0"), 0); err != nil {
				return err
			}

			for !hasSetting(path, "1") && ctx.Err() == nil {
				time.Sleep(10 * time.Millisecond)
			}
			return ctx.Err()
		}))
	}
}
