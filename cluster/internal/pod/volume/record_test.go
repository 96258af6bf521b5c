package volume

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// recordOfVersion1 is never edited: nodes have such files.
const recordOfVersion1 = `{"version":1,"cluster":"c","boot":"b","volume":{"name":"v","size":1,"driver":"disks.example.com","handle":"h",` +
	`"status":{"phase":"Bound","claim":"default/a","attachments":[{"node":"n1","since":7,"nodeID":"i","inUse":true,"attached":true}]}}}`

func TestRecordsOfEachVersion(t *testing.T) {
	dir := t.TempDir()
	read := func(text string) (Record, error) {
		if err := os.WriteFile(filepath.Join(dir, "volume.json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return ReadRecord(dir)
	}

	r, err := read(recordOfVersion1)
	if err != nil || r.Cluster != "c" || r.Boot != "b" || r.Volume.Handle != "h" ||
		r.Volume.Status.Claim != "default/a" || r.Attachment().Since != 7 {
		t.Errorf("%+v, %v", r, err)
	}

	for _, damaged := range []string{"", "{}", recordOfVersion1[:40]} {
		if _, err := read(damaged); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%q: %v", damaged, err)
		}
	}

	if _, err := read(`{"version":2,"volume":[]}`); err == nil || !strings.Contains(err.Error(), "version 2") {
		t.Errorf("a later version: %v", err)
	}
}
