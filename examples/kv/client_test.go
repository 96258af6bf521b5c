package main

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

func serveHTTP(t *testing.T, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

// serveInProcess runs a single node and returns it with its URL.
func serveInProcess(t *testing.T, dir string) (*raftstore.Store, string) {
	s, err := raftstore.Open(raftstore.Config{Name: "n1", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s, serveHTTP(t, newHTTPHandler(s, nil).ServeHTTP)
}

// expectKV runs a command whose output must contain says exactly once.
func expectKV(t *testing.T, code int, says, command string, more ...string) string {
	t.Helper()
	out, got := kv(t, "", append(strings.Fields(command), more...)...)
	if got != code || strings.Count(out, says) != 1 {
		t.Errorf("kv %s: exit code %d, %q; want %d, %q", command, got, out, code, says)
	}
	return out
}

func TestSilentServersTimeOut(t *testing.T) {
	silent := serveHTTP(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	for _, command := range []string{
		"get k",
		"put k v",
		"list",
		"watch",
		"lock l",
		"lease keep 1",
		"backup " + filepath.Join(t.TempDir(), "b"),
	} {
		expectKV(t, exitFailure, "no leader", command+" -timeout 20ms -server "+silent)
	}
}

func TestServersThatFailArePassedOver(t *testing.T) {
	store, good := serveInProcess(t, t.TempDir())
	broken := serveHTTP(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	silent := serveHTTP(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	expectKV(t, exitOK, "2", "put k first -server", silent+","+broken+","+good)
	expectKV(t, exitOK, "first", "get k -server", broken+","+store.AdvertisedHost())
}

func TestJSONOutputAndTrailingFlags(t *testing.T) {
	_, url := serveInProcess(t, t.TempDir())
	dir := t.TempDir()
	expectJSON := func(says, command string, more ...string) {
		t.Helper()
		if out := expectKV(t, exitOK, says, command, append(more, "-o", "json")...); !json.Valid([]byte(out)) {
			t.Errorf("kv %s: %q", command, out)
		}
	}

	expectJSON(`{"revision":2}`, "put k -1 -server", url)
	for _, c := range [][2]string{
		{"get k", `"value":"-1","revision":2`}, {"list -keys-only=false", `"value":"-1"`}, {"del none", `"revision":2`},
		{"txn", `"succeeded":true`}, {"lease grant 1h", `"1h0m0s","left"`}, {"lease list", `"ttl"`},
		{"members", `"leads":true`}, {"hash", `"revision":2`}, {"status", `"stats"`},
	} {
		expectJSON(c[1], c[0], "-server", url)
	}

	expectJSON(`"keys":1`, "backup -server", url, filepath.Join(dir, "b"))
	expectJSON(`"keys":1`, "restore -dir", filepath.Join(dir, "n"), filepath.Join(dir, "b"))
	expectJSON(`"keys":1`, "recover -dir", filepath.Join(dir, "n"))
	expectJSON(`"name":"a"`, "certs", dir, "a")
	expectKV(t, exitUsage, "bogus", "members -bogus")
	expectKV(t, exitConflict, "must be absent", "put k v -if-revision 0 -server", url)
	expectKV(t, exitUsage, "nonsense", "lease keep nonsense -server", url)
}

func TestRecoverDamagedLog(t *testing.T) {
	dir := t.TempDir()
	s, url := serveInProcess(t, dir)
	for _, key := range []string{"kept", "damaged", "behind"} {
		expectKV(t, exitOK, "\n", "put -server", url, key, "v")
	}

	s.Close()
	segment := filepath.Join(dir, "wal", "0000000000000001.wal")

	b, err := os.ReadFile(segment)
	if err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(segment, bytes.Replace(b, []byte("damaged"), []byte("DAMAGED"), 1), 0o600); err != nil {
		t.Fatal(err)
	}

	expectKV(t, exitFailure, "-drop-damaged", "recover -dir", dir)
	expectKV(t, exitOK, "would drop", "recover -look -drop-damaged -dir", dir)
	expectKV(t, exitOK, `"behind"`, "recover -drop-damaged -dir", dir)
	_, url = serveInProcess(t, dir)
	expectKV(t, exitOK, "kept", "list -server", url)
}
