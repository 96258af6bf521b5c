package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTTLsAndCountersSurviveABackupOfAStoppedNode(t *testing.T) {
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	s, url := serveInProcess(t, dir)
	expectKV(t, exitOK, "2", "put -ttl 1h session alice -server", url)
	expectKV(t, exitUsage, "must be positive", "put -ttl 0 session bob -server", url)
	expectKV(t, exitOK, "-3", "add -by -3 -ttl 1h hits -server", url)
	expectKV(t, exitOK, `{"value":-2}`, "add -o json hits -server", url)
	expectKV(t, exitOK, `"expires"`, "get -o json hits -server", url)
	expectKV(t, exitFailure, "not a number", "add session -server", url)
	listed := expectKV(t, exitOK, "alice\texpires ", "list -server", url)

	expectKV(t, exitFailure, "backing up", "backup -dir", dir, file) // the node still runs
	expectKV(t, exitUsage, "exclude", "backup -dir", dir, "-server", url, file)
	s.Close()
	expectKV(t, exitOK, "2 keys", "backup -dir", dir, file)

	restored := t.TempDir()
	expectKV(t, exitOK, "2 keys", "restore -dir", restored, file)
	_, url = serveInProcess(t, restored)
	expectKV(t, exitOK, listed, "list -server", url)
}

func TestLocalBackupSaysWhatItMayLack(t *testing.T) {
	const caveat = "may lack acknowledged writes"

	file := filepath.Join(t.TempDir(), "backup")
	_, url := serveInProcess(t, t.TempDir())
	expectKV(t, exitFailure, "no data", "backup -local -server", url, file)
	expectKV(t, exitUsage, "one address", "backup -local -server", url+","+url, file)

	expectKV(t, exitOK, "2", "put k v -server", url)
	expectKV(t, exitOK, `"local":false`, "backup -o json -server", url, file)
	expectKV(t, exitOK, caveat, "backup -local -server", url, file)

	restored := t.TempDir()
	expectKV(t, exitOK, caveat, "restore -dir", restored, file)
	s, _ := serveInProcess(t, restored)
	if s.Revision() < 1e9 {
		t.Errorf("the restored store is at revision %d", s.Revision())
	}
}

func TestOldValuesAndRevisionsNeedAFlag(t *testing.T) {
	file := filepath.Join(t.TempDir(), "backup")
	_, url := serveInProcess(t, t.TempDir())
	expectKV(t, exitOK, "2", "put k overwritten -server", url)
	expectKV(t, exitOK, "3", "put k v -server", url)

	for command, want := range map[string]bool{"backup -server": false, "backup -history -server": true} {
		expectKV(t, exitOK, "1 keys", command, url, file)
		if saved, err := os.ReadFile(file); err != nil || bytes.Contains(saved, []byte("overwritten")) != want {
			t.Errorf("%s has written %q: %v", command, saved, err)
		}
	}

	dir := t.TempDir()
	expectKV(t, exitOK, "1 keys", "restore -advance-revision=false -dir", dir, file)
	expectKV(t, exitOK, "revision 3,", "recover -advance-revision=false -dir", dir)
	if out := expectKV(t, exitOK, "1 keys", "recover -dir", dir); strings.Contains(out, "revision 3,") {
		t.Errorf("recover has kept the revision: %s", out)
	}
}
