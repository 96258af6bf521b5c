//go:build unix

package orchestrator

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster/container/device"
)

func TestUnusableDeviceFileIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		missing := filepath.Join(dir, "fuze")
		s := deviceSettings{Files: map[string]deviceFiles{"a.test/b": {Paths: []string{os.DevNull, missing, dir}}}}

		var log strings.Builder
		attached, err := s.offerFiles(new(device.Inventory), slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), 5*deviceLookInterval)
		defer cancel()
		if err := attached.Run(ctx); err != nil {
			t.Fatal(err)
		}

		said := log.String()
		if strings.Count(said, "\n") != 2 || !strings.Contains(said, missing+" does not exist") ||
			!strings.Contains(said, dir+" is no device file") {
			t.Errorf("the log has:\n%s", said)
		}
	})
}
