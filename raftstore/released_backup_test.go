package raftstore_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestReleasedLocalBackup(t *testing.T) {
	backup, err := os.ReadFile("testdata/released/v0.7.0-local.backup")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		info, err := raftstore.Restore(releasedConfig(filepath.Join(dir, "restored")), bytes.NewReader(backup))
		if err != nil || !info.Local || info.Node != "one" || info.Keys != 1 {
			t.Fatalf("Restore returned %+v, %v", info, err)
		}

		s := openReleased(t, dir, "restored")[0]
		if kv, err := s.Get(t.Context(), "key"); err != nil || string(kv.Value) != "value" {
			t.Errorf("Get returned %+v, %v", kv, err)
		}
	})
}
