package nstest

import (
	"flag"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

const mountsEnv = "CLUSTERPARTS_NSTEST_MOUNTS"

// WithOwnMounts runs the body of a top-level test in a process with a mount namespace of its own, so that no mount
// outlives it. It needs no TestMain, and skips where the process may not mount.
func WithOwnMounts(t *testing.T, test func()) {
	t.Helper()
	if os.Getenv(mountsEnv) == t.Name() {
		test()
		return
	}

	var out strings.Builder
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.run=^"+regexp.QuoteMeta(t.Name())+"$",
		"-test.timeout="+flag.Lookup("test.timeout").Value.String())
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), mountsEnv+"="+t.Name()), &out, &out

	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	need.Namespaces(t, cmd.Start())

	switch err := cmd.Wait(); {
	case err != nil:
		t.Fatalf("%v\n%s", err, &out)
	case strings.Contains(out.String(), "--- SKIP: "+t.Name()+" "):
		t.Skip(&out)
	}

	t.Log(&out)
}
