package backup_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// stopWithDamagedLog puts three keys on n1, closes n1, and damages the entry of the second key.
func (s *site) stopWithDamagedLog() {
	s.Helper()
	for _, key := range []string{"/before", "/damaged", "/after"} {
		_, err := s.nodes["n1"].Store.Put(s.ctx(), key, []byte("value of "+key))
		s.check(err)
	}
	s.close("n1")

	files, _ := filepath.Glob(s.path("n1", "store", "*", "*"))
	for _, file := range files {
		if data, _ := os.ReadFile(file); bytes.Contains(data, []byte("value of /damaged")) {
			data = bytes.Replace(data, []byte("value of /damaged"), []byte("VALUE of /damaged"), 1)
			s.check(os.WriteFile(file, data, 0o600))
		}
	}
}

func TestRecoverDropsADamagedLogOnlyIfAsked(t *testing.T) {
	atSite(t, func(s *site) {
		s.found()

		// The second round damages a store that has been recovered before.
		for range 2 {
			s.stopWithDamagedLog()
			damaged := s.readTree("n1/store")

			_, err := backup.Recover(s.ctx(), s.config("n1"), backup.RecoverOptions{})
			if !errors.As(err, new(*wal.CorruptError)) {
				t.Fatalf("without DropDamaged: %v", err)
			}

			for _, isDry := range []bool{true, false} {
				opts := backup.RecoverOptions{DropDamaged: true, DryRun: isDry}
				recovered, err := backup.Recover(s.ctx(), s.config("n1"), opts)
				if err != nil || recovered.Loss == nil || !slices.Contains(recovered.Loss.Keys, "/after") {
					t.Fatalf("with %+v: %+v, %v", opts, recovered, err)
				}
			}

			if !reflect.DeepEqual(damaged, s.readTree("n1/store.before-recovery")) {
				t.Error("the damaged store was not kept as it was")
			}

			n1 := s.open("n1", "")
			s.expectSecret(n1)
			_, err = n1.Store.Get(s.ctx(), "/before")
			s.check(err)
			if _, err := n1.Store.Get(s.ctx(), "/after"); !errors.Is(err, raftstore.ErrNotFound) {
				t.Errorf("the key after the damage gives %v", err)
			}
		}
	})
}
