package userns

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

func TestVisitorIsClosedToTheNamespacesProcesses(t *testing.T) {
	if os.Geteuid() != 0 || Current().Nested {
		t.Skip("it needs root")
	}

	const first = 20_000 * Size
	ids := []syscall.SysProcIDMap{{HostID: first, Size: Size}}
	var output strings.Builder
	inside := exec.Command("sh", "-c", "read pid; cd /proc/$pid/root 2>&- && echo open || echo closed")
	inside.Dir, inside.Stdout = "/", &output
	inside.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids,
		Credential: &syscall.Credential{NoSetGroups: true},
	}

	input, err := inside.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()

	if err := inside.Start(); err != nil {
		t.Skip("no user namespace can be made here:", err)
	}

	user, err := os.Open(procfs.Path(inside.Process.Pid, "ns/user"))
	if err != nil {
		t.Fatal(err)
	}
	defer user.Close()

	v, err := startVisitor(user, first, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer v.end()

	fmt.Fprintln(input, v.pid)
	if err := inside.Wait(); err != nil || output.String() != "closed\n" {
		t.Errorf("the visitor's root is %q (%v)", output.String(), err)
	}
}
