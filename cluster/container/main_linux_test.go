package container_test

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/internal/netns"
	"golang.org/x/sys/unix"
)

const (
	isolatedEnv = "CLUSTERPARTS_CONTAINER_TEST"
	busybox     = "test.invalid/busybox:1"
)

var isolationError error

// TestMain runs the tests with mounts, processes and a network of their own, so that all they start ends with them.
func TestMain(m *testing.M) {
	container.Main()
	if os.Getenv(isolatedEnv) == "" {
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Args[0], cmd.Env, cmd.Stdout, cmd.Stderr = os.Args[0], append(os.Environ(), fmt.Sprint(isolatedEnv, "=", os.Getpid())), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags: unix.CLONE_NEWPID, Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWCGROUP, Pdeathsig: unix.SIGKILL,
		}
		if isolationError = cmd.Start(); isolationError == nil {
			cmd.Wait()
			os.Exit(cmd.ProcessState.ExitCode())
		}
	} else {
		isolationError = errors.Join(netns.Loopback(), unix.Mount("proc", "/proc", "proc", 0, ""), mountOwnCgroups())
	}
	os.Exit(m.Run())
}

// mountOwnCgroups puts the tests' cgroups of version 1 within those that they were started in. It leaves out the version 2 of a
// hybrid machine, which crun refuses.
func mountOwnCgroups() (err error) {
	if cgroup.Unified() || userns.Current().Nested {
		return nil
	}
	own := must(os.ReadFile("/proc/self/cgroup"))
	check(unix.Mount("tmpfs", "/sys/fs/cgroup", "tmpfs", 0, ""))
	for line := range strings.Lines(string(own)) {
		if names := strings.Split(line, ":")[1]; names != "" {
			dir := "/sys/fs/cgroup/" + strings.TrimPrefix(names, "name=")
			err = errors.Join(err, os.Mkdir(dir, 0o755), unix.Mount("cgroup", dir, "cgroup", 0, names))
			for name := range strings.SplitSeq(names, ",") {
				os.Symlink(dir, "/sys/fs/cgroup/"+strings.TrimPrefix(name, "name="))
			}
		}
	}
	return err
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func onEachRuntime(t *testing.T, test func(t *testing.T, rt *container.Runtime)) {
	for _, program := range []string{"crun", "runc"} {
		t.Run(program, func(t *testing.T) { test(t, open(t, program)) })
	}
}

// open returns a Runtime with the image busybox, and checks at the end that it leaves nothing.
func open(t *testing.T, program string) *container.Runtime {
	if isolationError != nil && os.Getenv("CI") != "" {
		t.Fatal("CI must let tests make namespaces:", isolationError)
	} else if isolationError != nil {
		t.Skip("no namespace can be made here:", isolationError)
	}
	for _, tool := range []string{program, "busybox"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
	cfg := container.Config{Dir: t.TempDir(), Program: program}
	if !userns.Current().Nested {
		cfg.Cgroup = "/clusterparts-test-" + os.Getenv(isolatedEnv)
	}
	check(unix.Mount("tmpfs", cfg.Dir, "tmpfs", 0, "")) // the temporary directory may lie on an overlayfs
	mounts := string(must(os.ReadFile("/proc/self/mountinfo")))
	rt := must(container.Open(cfg))
	t.Cleanup(func() {
		check(rt.Close())
		for _, pattern := range []string{cfg.Dir + "/pods/*", cfg.Dir + "/images/leases/*", "/sys/fs/cgroup/*/clusterparts-test-" + os.Getenv(isolatedEnv)} {
			if left := must(filepath.Glob(pattern)); len(left) > 0 {
				t.Errorf("left: %q", left)
			}
		}
		for _, file := range must(filepath.Glob("/proc/[0-9]*/cmdline")) {
			if text, _ := os.ReadFile(file); len(text) > 0 && file != "/proc/1/cmdline" {
				t.Errorf("still runs: %q", text)
			}
		}
		if now := string(must(os.ReadFile("/proc/self/mountinfo"))); now != mounts {
			t.Errorf("the mounts have changed to:\n%s", now)
		}
		check(unix.Unmount(cfg.Dir, unix.MNT_DETACH))
	})
	must(rt.Images().Import(t.Context(), bytes.NewReader(busyboxArchive()), image.ImportOptions{}))
	return rt
}

func busyboxArchive() []byte {
	program := must(exec.LookPath("busybox"))
	var links []string
	for name := range strings.FieldsSeq(string(must(exec.Command(program, "--list").Output()))) {
		if name != "busybox" {
			links = append(links, "bin/"+name)
		}
	}
	layer := tarOf(map[string][]byte{
		"bin/busybox": must(os.ReadFile(program)), "etc/passwd": []byte("root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n"),
	}, links)
	return tarOf(map[string][]byte{
		"l.tar": layer, "manifest.json": fmt.Appendf(nil, `[{"Config":"c.json","RepoTags":[%q],"Layers":["l.tar"]}]`, busybox),
		"c.json": fmt.Appendf(nil, `{"os":"linux","architecture":%q,"config":{"Env":["PATH=/bin"]},"rootfs":{"type":"layers","diff_ids":["sha256:%x"]}}`,
			runtime.GOARCH, sha256.Sum256(layer)),
	}, nil)
}

func tarOf(files map[string][]byte, linksToBusybox []string) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for name, data := range files {
		check(w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(data))}))
		must(w.Write(data))
	}
	for _, name := range linksToBusybox {
		check(w.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: "busybox"}))
	}
	check(w.Close())
	return out.Bytes()
}
