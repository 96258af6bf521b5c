package loglimit_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/loglimit"
)

func TestLastingConditionIsLoggedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := loglimit.Wrap(slog.New(slog.NewTextHandler(&out, nil)), slog.LevelWarn).With("node", "n")
		for range 600 {
			log.Warn("down", "peer", "a")
			log.Warn("down", "peer", "b")
			log.Info("routine")
			time.Sleep(time.Second)
		}

		for i := range 5000 {
			log.Warn("stranger", "peer", i)
		}
		log.Error("stopped")

		for text, want := range map[string]int{"peer=a": 14, "peer=b": 14, "routine": 600, "stopped": 1} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("%d lines with %q, want %d", got, text, want)
			}
		}
		if got := strings.Count(out.String(), "stranger"); got > 1100 {
			t.Errorf("%d lines about strangers", got)
		}
	})
}
