package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

// With a command as its argument, the test binary is the program, and its container supervisor.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-test.") {
		main()
	}
	os.Exit(m.Run())
}

func TestSettingsAreChecked(t *testing.T) {
	const accepted = "no node"

	for custom, want := range map[string]string{
		`{}`: accepted,
		`{listen: "0.0.0.0:8443", certificate: a, key: b, domain: example.net, closed: []}`: accepted,

		`{listen: "0.0.0.0:8000"}`: "listen: must be a loopback address",
		`{listen: ""}`:             "listen: must be an address",
		`{certificate: a}`:         "certificate: needs key",
		`{domain: "a b"}`:          "domain or domainSecret",
		`{closed: [""]}`:           "closed: must be",
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, "sandbox.yaml")
		if err := os.WriteFile(file, []byte("custom: "+custom), 0o600); err != nil {
			t.Fatal(err)
		}

		var out strings.Builder
		orchestrator.Run(t.Context(), options(), []string{"key", "list", "-config", file, "-dir", dir}, nil, &out, &out)
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s gives %q; want %q", custom, &out, want)
		}
	}
}
