package orchestrator_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

// The test binary is also several programs, their container supervisor, and the demo's shop.
func TestMain(m *testing.M) {
	isTest := len(os.Args) == 1 || strings.HasPrefix(os.Args[1], "-test.") || os.Args[1] == "-long"
	switch name := filepath.Base(os.Args[0]); {
	case name == "arcade":
		Example()
	case name == extendedName:
		orchestrator.Main(extendedOptions())
	case name == learnerName:
		orchestrator.Main(orchestrator.Options{Name: learnerName, Configure: joinAsLearner})
	case !isTest:
		orchestrator.Main(orchestrator.Options{})
	}

	os.Exit(m.Run())
}

// learnerName is a program whose further servers never get a vote, however slow the test is.
const learnerName = "learners"

func joinAsLearner(setup *orchestrator.Setup) error {
	setup.Cluster.Learner = len(setup.Cluster.Join) > 0
	return nil
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func readText(path string) string { return string(must(os.ReadFile(path))) }

func writeText(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// expectRun runs a command line in this process, and returns all that it has printed. The line must not get as far as
// to open a node, since the test is not in a site.
func expectRun(t *testing.T, options orchestrator.Options, line string, wantCode int, want string) string {
	t.Helper()
	var out strings.Builder

	code := orchestrator.Run(t.Context(), options, strings.Fields(line), nil, &out, &out)
	if code != wantCode || !strings.Contains(out.String(), want) {
		t.Errorf("%q gives the exit code %d, and:\n%s\nwant %d, and %q", line, code, &out, wantCode, want)
	}

	return out.String()
}
