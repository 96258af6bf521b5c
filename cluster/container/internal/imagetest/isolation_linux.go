package imagetest

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

const isolatedEnv = "CLUSTERPARTS_IMAGE_TEST"

var isolationError error

// Main runs the tests with mounts and a network of their own; for an ordinary user, as the root of a user
// namespace.
func Main(m *testing.M) {
	if os.Getenv(isolatedEnv) == "" {
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Args[0] = os.Args[0]
		cmd.Env = append(os.Environ(), isolatedEnv+"=1")
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr

		cmd.SysProcAttr = &syscall.SysProcAttr{
			Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET,
			Pdeathsig:    unix.SIGKILL,
		}
		if os.Geteuid() != 0 {
			cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWUSER
			cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
			cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
		}

		isolationError = cmd.Start()
		if isolationError == nil {
			_ = cmd.Wait() // the exit code has the result
			os.Exit(cmd.ProcessState.ExitCode())
		}
	} else {
		isolationError = netns.Loopback()
	}

	leak.Main(m)
}

// RequireIsolation ends t if Main could not create the namespaces.
func RequireIsolation(t testing.TB) {
	t.Helper()
	need.Namespaces(t, isolationError)
}
