package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// asProgramEnv makes the test's executable be mini, for the demo and all that the demo starts.
const asProgramEnv = "MINI_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgramEnv) != "" {
		main()
		return
	}
	nstest.Main(m)
}

func TestDemo(t *testing.T) {
	scale.Nightly(t)
	nstest.Require(t)
	need.Programs(t, "ip")

	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "demo")
	cmd.Env = append(os.Environ(), asProgramEnv+"=1", "TMPDIR="+t.TempDir())

	out, err := cmd.CombinedOutput()
	t.Logf("\n%s", out)
	if err != nil {
		t.Fatal(err)
	}
}
