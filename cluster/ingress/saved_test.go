package ingress

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func fileWithKey(path string, fill byte) savedFile {
	return savedFile{path: path, key: func() []byte { return bytes.Repeat([]byte{fill}, 32) }}
}

func someRows() rows {
	return rows{
		secretRows + "default/tls":  json.RawMessage(`{"manifest":"private"}`),
		challengeRows + "the-token": json.RawMessage(`{"host":"a.test","answer":"yes"}`),
	}
}

func TestSavedSecretsNeedTheKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ingress", "routes")
	withoutKey := savedFile{path: path, key: func() []byte { return nil }}

	for name, c := range map[string]struct {
		writer, reader      savedFile
		isComplete, isPlain bool
	}{
		"the same key":   {writer: fileWithKey(path, 1), reader: fileWithKey(path, 1), isComplete: true},
		"another key":    {writer: fileWithKey(path, 1), reader: fileWithKey(path, 2)},
		"a lost key":     {writer: fileWithKey(path, 1), reader: withoutKey},
		"never a key":    {writer: withoutKey, reader: fileWithKey(path, 1)},
		"kept, in plain": {writer: savedFile{path: path, isPlain: true}, reader: withoutKey, isComplete: true, isPlain: true},
	} {
		if err := c.writer.save(&snapshot{rows: someRows()}); err != nil {
			t.Fatal(err)
		}

		want := someRows()
		if !c.isComplete {
			delete(want, secretRows+"default/tls")
		}

		got, isComplete, err := c.reader.load()
		if err != nil || isComplete != c.isComplete || !got.rows.equal(want) {
			t.Errorf("%s: %s, complete: %v, error: %v", name, got, isComplete, err)
		}

		if data, _ := os.ReadFile(path); bytes.Contains(data, []byte("private")) != c.isPlain {
			t.Errorf("%s: the file has %s", name, data)
		}
	}
}

func TestADamagedFileOfRoutesIsRefused(t *testing.T) {
	f := fileWithKey("", 1)
	whole, err := f.encode(&snapshot{rows: someRows()})
	if err != nil {
		t.Fatal(err)
	}

	for i := range whole {
		flipped := bytes.Clone(whole)
		flipped[i] ^= 0x80

		for _, damaged := range [][]byte{whole[:i], flipped} {
			if _, _, err := f.decode(damaged); err == nil {
				t.Fatalf("%q is taken", damaged)
			}
		}
	}

	later := bytes.Replace(whole, []byte("routes 1 "), []byte("routes 7 "), 1)
	if _, _, err := f.decode(later); err == nil || !strings.Contains(err.Error(), "version 7") {
		t.Errorf("a later version gives %v", err)
	}
}

func TestAFailedSaveKeepsTheOldRoutes(t *testing.T) {
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip("the system has no device that is always full")
	}

	f := fileWithKey(filepath.Join(t.TempDir(), "routes"), 1)
	if err := f.save(&snapshot{rows: someRows()}); err != nil {
		t.Fatal(err)
	}
	need.Symlink(t, "/dev/full", f.newPath())

	if f.save(&snapshot{rows: rows{}}) == nil {
		t.Error("a full disk gives no error")
	}
	if got, _, err := f.load(); err != nil || !got.rows.equal(someRows()) {
		t.Errorf("the file has %s, with the error %v", got, err)
	}

	if err := f.save(&snapshot{rows: rows{}}); err != nil {
		t.Errorf("with room again: %v", err)
	}
}

func FuzzSavedRoutes(f *testing.F) {
	file := fileWithKey("", 1)
	whole, _ := file.encode(&snapshot{rows: someRows()})
	f.Add(whole)

	f.Fuzz(func(t *testing.T, data []byte) {
		if s, _, err := file.decode(data); err == nil && s.rows == nil {
			t.Error("a snapshot without rows")
		}
	})
}
