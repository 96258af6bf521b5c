package main

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSecretFile(t *testing.T) {
	scale.Gate(t)

	save := func(secret string) string {
		file := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(file, []byte(secret+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}

	right, wrong := save(rand.Text()), save(rand.Text())
	listen := porttest.Addrs(t, 1)[0]
	_, url := startNode(t, "-dir", t.TempDir(), "-listen", listen, "-secret-file", right)

	for _, server := range []string{listen, url} {
		if out, code := kv(t, "", "put", "-server", server, "-secret-file", right, "k", "v"); code != 0 {
			t.Errorf("put at %s: %s", server, out)
		}

		for file, want := range map[string]string{wrong: "wrong secret", save("changeme"): "too weak"} {
			out, code := kv(t, "", "get", "-server", server, "-secret-file", file, "k")
			if code == 0 || !strings.Contains(out, want) {
				t.Errorf("get at %s: exit code %d, %q; want %q", server, code, out, want)
			}
		}
	}
}
