package container_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

const (
	// userEnv has the kind of user that init starts the tests as.
	userEnv = "CLUSTERPARTS_CONTAINER_USER"
	// withRanges has IDs in /etc/subuid, on version 2 a delegated cgroup, and no namespace but the one that Main makes.
	withRanges = "ranges"
	// withOneID has no further ID and no cgroup, and makes itself a network, in which the mode is Namespaces.
	withOneID = "one-id"

	nobody = 65534
)

var userTests = flag.String("user-tests",
	"FilesGoInAndOut/crun|AroundMounts|WatchFollows|PodsOnANode/crun|Namespaces|NewUserNamespace|CannotHold|CannotBeMade|GetsItsDevice/crun|TestKilledAtEachStep",
	"the tests that TestOrdinaryUser runs")

// TestOrdinaryUser runs other tests again without root.
func TestOrdinaryUser(t *testing.T) {
	scale.Gate(t)

	needIsolation(t, "crun", "runc")
	need.StaticBusybox(t)
	if userns.Current().Nested {
		t.Skip("all tests run as an ordinary user")
	} else if scale.ForRace(false, true) {
		t.Skip("it repeats what root has run under the race detector")
	}

	for _, kind := range []string{withRanges, withOneID} {
		t.Run(kind, func(t *testing.T) {
			if kind == withRanges {
				needIsolation(t, "newuidmap")
			}

			t.Parallel()
			runtime.LockOSThread() // the end of this thread kills init
			var out bytes.Buffer

			cmd := isolated("-test.v", "-test.run", *userTests, "-test.skip", "^TestOrdinaryUser$",
				"-runtimes", *runtimes, "-patience", patience.String(), "-interval", interval.String(),
				fmt.Sprint("-pods=", *podCount))
			cmd.Env, cmd.Stdout, cmd.Stderr = append(cmd.Env, userEnv+"="+kind), &out, &out
			if err := cmd.Run(); err != nil || !strings.Contains(out.String(), "--- PASS") {
				t.Errorf("%v\n%s", err, &out)
			} else if testing.Verbose() {
				t.Log(out.String())
			}
		})
	}
}

// Each start of an ordinary user's program makes a user namespace, so the next one is a stranger to the keeper and the
// containers.
func TestNodeInANewUserNamespaceFindsItsContainers(t *testing.T) {
	if os.Getenv(userEnv) != withRanges {
		t.Skip("TestOrdinaryUser runs it, where other users can reach the runtimes")
	}

	onEachRuntime(t, func(m *machine) {
		o := newOrigin(m.T)
		close(o.open)
		m.user, m.Runtime.Cgroup = &syscall.Credential{Uid: 1000, Gid: 1000}, ""
		check(errors.Join(os.RemoveAll(m.Runtime.Dir), os.Chown(m.Dir, 1000, 1000)))
		m.start()
		p := workload.Pod{
			Image: o.host + "/app:1", PullSecrets: m.logIn(o), Restart: workload.OnFailure, SharePID: true,
			Volumes: []workload.Volume{{Name: "v", Memory: true}}, Mounts: []workload.Mount{{Volume: "v", Path: "/v"}},
		}
		m.put("a", "cat /v/kept 2>&- && exit; echo kept >/v/kept; echo first; await end; exit 1", p)
		m.awaitLog("a", "first\n")

		owner := func() string {
			inner := strings.Fields(string(must(exec.Command("sh",
				"-c", fmt.Sprintf("cat /proc/%d/task/*/children", m.process.Process.Pid)).Output())))[0]
			return must(os.Readlink("/proc/" + inner + "/ns/user"))
		}

		before := owner()
		m.stop(unix.SIGTERM)
		m.start()
		if owner() == before {
			m.Fatal("the node is in the same user namespace")
		}

		m.awaitExec("a")
		m.ok(nil, m.Exec(m.ctx(), "default/a", cluster.ExecOptions{
			Command: []string{"tty"},
			TTY:     true,
			Stdin:   strings.NewReader(""),
		}))

		m.touch("end")
		m.awaitPod("a", hasSucceeded)
		m.awaitLog("a", "first\nkept\n")
		m.put("b", "echo new", p)
		m.place("b")
		m.awaitPod("b", hasSucceeded)
	})
}

// becomeUser prepares init's namespaces for an ordinary user, and makes cmd run as that.
func becomeUser(cmd *exec.Cmd, kind, dir string) (undo func()) {
	path, ranges := "", ""
	for _, name := range []string{"crun", "runc"} {
		if program, err := exec.LookPath(name); err == nil {
			path += filepath.Dir(must(filepath.EvalSymlinks(program))) + ":"
		}
	}

	for _, bin := range filepath.SplitList(strings.TrimSuffix(path, ":")) {
		makeReachable(filepath.Dir(bin))
	}

	group := cgroup.Path("")
	if kind == withRanges {
		ranges = fmt.Sprint(nobody, ":200000:65536\n")
		if cgroup.Unified() {
			group = cgroup.Path(os.Getenv(cgroupEnv))
		}
	} else {
		cmd.Env = append(cmd.Env, roleEnv+"=")
	}

	check(os.WriteFile(dir+"/ranges", []byte(ranges), 0o644))
	for _, file := range []string{"/etc/subuid", "/etc/subgid"} {
		if _, err := os.Stat(file); err == nil {
			check(unix.Mount(dir+"/ranges", file, "", unix.MS_BIND, ""))
		}
	}

	cmd.Path, cmd.Dir = dir+"/container.test", dir
	check(os.WriteFile(cmd.Path, must(os.ReadFile("/proc/self/exe")), 0o755))

	cmd.Env = append(cmd.Env, "PATH="+path+"/usr/sbin:/usr/bin:/sbin:/bin", "HOME="+dir,
		cgroupEnv+"="+string(group.Child("pods")))
	cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	if group != "" { // as systemd delegates one
		top := "/sys/fs/cgroup" + string(group)
		check(os.MkdirAll(top+"/tests", 0o755))
		check(os.WriteFile(top+"/cgroup.subtree_control", []byte("+cpu +memory +pids"), 0))
		for _, name := range []string{"", "/cgroup.procs", "/cgroup.subtree_control", "/cgroup.threads"} {
			check(os.Chown(top+name, nobody, nobody))
		}
		cmd.SysProcAttr.UseCgroupFD = true
		cmd.SysProcAttr.CgroupFD = must(unix.Open(top+"/tests", unix.O_DIRECTORY|unix.O_CLOEXEC, 0))
	}

	return func() { group.Destroy() }
}

// makeReachable is for runtimes that are installed in root's home, with their libraries. In init's mount namespace, it
// replaces that directory by one that has nothing else.
func makeReachable(prefix string) {
	for above := filepath.Dir(prefix); above != "/"; above = filepath.Dir(above) {
		if must(os.Stat(above)).Mode()&1 == 0 {
			installed := must(os.Open(prefix))
			defer installed.Close()
			check(unix.Mount("tmpfs", above, "tmpfs", 0, "mode=755"))
			check(os.MkdirAll(prefix, 0o755))
			check(unix.Mount(fmt.Sprint("/proc/self/fd/", installed.Fd()), prefix, "", unix.MS_BIND, ""))
		}
	}
}

// ownsNamespaces reports whether the tests may mount, and set up their network.
func ownsNamespaces() bool { return os.Getenv(userEnv) != withRanges }

func hasUsers() bool { return userns.Current().HasUser(1000) }

func hasLimits() bool { return os.Getenv(cgroupEnv) != "" }
