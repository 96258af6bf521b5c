package main

import (
	"crypto/rand"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestOpenPortNamesTheFlags(t *testing.T) {
	var stderr strings.Builder
	code := runMember(t.Context(), []string{"-name", "n1", "-listen", "192.0.2.1:7946"}, io.Discard, &stderr)
	if code != 1 || !strings.Contains(stderr.String(), "-insecure") {
		t.Errorf("status %d: %s", code, &stderr)
	}
}

func TestSecretFile(t *testing.T) {
	scale.Gate(t)

	right, wrong := filepath.Join(t.TempDir(), "right"), filepath.Join(t.TempDir(), "wrong")
	for _, file := range []string{right, wrong} {
		if err := os.WriteFile(file, []byte(rand.Text()+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	first := start(t, "-name", "n1", "-secret-file", right)
	seed := first.sees(t, "n1", "alive").Addr
	start(t, "-name", "n2", "-seed", seed, "-secret-file", right)
	first.sees(t, "n2", "alive")

	stranger := start(t, "-name", "n3", "-seed", seed, "-secret-file", wrong)
	if warning := stranger.sees(t, "", "warning").Text; !strings.Contains(warning, "wrong secret") {
		t.Errorf("the warning is %q", warning)
	}
}
