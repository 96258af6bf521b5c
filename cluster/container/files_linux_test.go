package container_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// podFiles makes the calls for the files of pod "a".
type podFiles struct {
	*machine
	user string
}

func (m *machine) startForFiles(script string, p workload.Pod) podFiles {
	m.start()
	m.put("a", script+"\ntouch /shared/begun"+idle, p)
	m.awaitPod("a", isReady)
	m.awaitFile("begun")
	return podFiles{machine: m}
}

func (f podFiles) writeFrom(path string, content io.Reader) error {
	return f.Session("default/a").WriteFile(f.ctx(), path, content, session.WriteOptions{User: f.user})
}

func (f podFiles) write(path, text string) error { return f.writeFrom(path, strings.NewReader(text)) }

func (f podFiles) readTo(path string, to io.Writer) error {
	return f.Session("default/a").ReadFile(f.ctx(), path, to, session.ReadOptions{User: f.user})
}

func (f podFiles) read(path string) string {
	f.Helper()
	var text strings.Builder
	f.ok(nil, f.readTo(path, &text))
	return text.String()
}

func (f podFiles) unpack(dir string, archive io.Reader) error {
	return f.Session("default/a").CopyIn(f.ctx(), dir, archive, session.WriteOptions{User: f.user})
}

func (f podFiles) pack(dir string) *bytes.Buffer {
	f.Helper()
	var archive bytes.Buffer
	f.ok(nil, f.Session("default/a").CopyOut(f.ctx(), dir, &archive, session.ReadOptions{User: f.user}))
	return &archive
}

func (f podFiles) refuses(what string, err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Errorf("%s: %v; want %v", what, err, want)
	}
}

func tarOfFiles(files fstest.MapFS) *bytes.Buffer {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	check(errors.Join(w.AddFS(files), w.Close()))
	return &archive
}

func withThreeVolumes(p workload.Pod) workload.Pod {
	p.Volumes = []workload.Volume{{Name: "disk"}, {Name: "memory", Memory: true}}
	p.Mounts = []workload.Mount{
		{Volume: "disk", Path: "/disk"},
		{Volume: "memory", Path: "/memory"},
		{Volume: "disk", Path: "/ro", ReadOnly: true},
	}
	return p
}

func TestFilesGoInAndOut(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		f := m.startForFiles("", withThreeVolumes(workload.Pod{}))
		for _, dir := range []string{"/new/dir", "/disk", "/memory", "/dev/shm", "/shared"} {
			m.ok(nil, f.write(dir+"/f", dir))
		}
		m.equal("what it reads", m.exec("a", "cat /new/dir/f /ro/f /memory/f /dev/shm/f /shared/f"),
			"/new/dir/disk/memory/dev/shm/shared")

		m.ok(nil, f.unpack("/", tarOfFiles(fstest.MapFS{
			"disk/sub/run": {Data: []byte("#!/bin/sh\necho ran"), Mode: 0o750 | fs.ModeSetuid},
			"disk/link":    {Data: []byte("sub/run"), Mode: fs.ModeSymlink},
		})))
		m.ok(nil, f.unpack("/copy", f.pack("/ro")))
		m.equal("the copy", m.exec("a", "/copy/link; stat -c %a /disk/sub/run; ls -A /copy"),
			"ran\n750\nf\nlink\nsub\n")

		f.refuses("a read-only volume", f.write("/ro/f", "x"), fs.ErrPermission)
		f.refuses("a file that is a mount", f.write("/etc/hosts", "x"), fs.ErrPermission)
		f.refuses("a missing file", f.readTo("/none", io.Discard), fs.ErrNotExist)

		// For an ordinary user, the next program is in another user namespace.
		m.stop(unix.SIGTERM)
		m.start()
		m.awaitExec("a")

		large := strings.Repeat(rand.Text(), 100_000)
		m.ok(nil, f.write("/new/dir/f", large))
		m.equal("whether a large file is the same", f.read("/new/dir/f") == large, true)
	})
}

func TestFilesStayWithinTheContainer(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		outside := m.Dir + "/outside"
		check(os.WriteFile(outside, []byte("the node's"), 0o666))

		// With HostPID, /proc/self is the copier.
		script := "ln -s " + outside + " /abs; ln -s ../outside /shared/up; mkfifo /fifo"
		f := m.startForFiles(script, workload.Pod{HostPID: true})

		for _, path := range []string{"/abs", "/shared/up", "/../.." + outside, "/shared/../outside"} {
			f.refuses(path, f.readTo(path, io.Discard), fs.ErrNotExist)
		}

		m.ok(nil, errors.Join(f.write("/abs", "1"), f.write("/shared/up", "2")))
		m.equal("the container's files", m.exec("a", "cat "+outside+" /outside"), "12")

		for _, path := range []string{"/fifo", "/dev/null", "/proc/self/comm", "/proc/self/root" + outside, "/sys"} {
			f.refuses("reading "+path, f.readTo(path, io.Discard), fs.ErrInvalid)
			f.refuses("writing "+path, f.write(path, "x"), fs.ErrInvalid)
		}

		archive := tar.NewReader(f.pack("/dev"))
		for header, err := archive.Next(); err == nil; header, err = archive.Next() {
			if header.Name == "null" || strings.HasPrefix(header.Name, "pts") {
				m.Error("the archive of /dev has", header.Name)
			}
		}

		// A directory becomes a link while an archive is on its way there.
		rest, feed := io.Pipe()
		result := make(chan error)
		go func() { result <- f.unpack("/shared/d", rest) }()

		m.awaitFile("d")
		m.exec("a", "rmdir /shared/d; ln -s .. /shared/d")
		io.Copy(feed, tarOfFiles(fstest.MapFS{"outside": {Data: []byte("3"), Mode: 0o644}}))
		feed.Close()

		m.ok(nil, <-result)
		m.equal("the container's file", f.read("/outside"), "3")
		m.equal("the node's file", string(must(os.ReadFile(outside))), "the node's")
	})
}

func TestFilesHaveTheUsersRights(t *testing.T) {
	scale.Gate(t)

	for _, mapsUsers := range []bool{false, true} {
		t.Run(fmt.Sprint("userns=", mapsUsers), func(t *testing.T) {
			m := newMachine(t, "crun")
			m.require(userns.Current().HasUser(1000), "further users")
			if mapsUsers {
				m.useUserNamespaces(1)
			}

			security := workload.Security{User: new(1000), Group: new(1001), UserNamespace: mapsUsers}
			user := m.startForFiles("", withThreeVolumes(workload.Pod{Security: security}))
			root := podFiles{m, "0:0"}

			m.ok(nil, errors.Join(user.write("/disk/d/f", "x"), user.write("/memory/f", "x")))
			m.ok(nil, root.write("/disk/d/g", "x"))
			m.ok(nil, root.unpack("/etc", tarOfFiles(fstest.MapFS{"key": {Data: []byte("k"), Mode: 0o600}})))
			m.equal("the owners", m.exec("a", "stat -c %u:%g /disk/d /disk/d/f /memory/f /disk/d/g /etc/key"),
				"1000:1001\n1000:1001\n1000:1001\n0:0\n0:0\n")

			m.equal("root's file", root.read("/etc/key"), "k")
			user.refuses("reading root's file", user.readTo("/etc/key", io.Discard), fs.ErrPermission)
			user.refuses("writing root's file", user.write("/etc/key", "x"), fs.ErrPermission)
			root.refuses("a read-only volume", root.write("/ro/f", "x"), fs.ErrPermission)

			if mapsUsers {
				err := podFiles{m, "70000"}.write("/disk/f", "x")
				m.equal("whether a foreign ID is refused", errors.As(err, new(*clusterparts.FieldError)), true)
			}
		})
	}
}

func TestRootOfAUserNamespaceHasNoRightsToTheNodesFiles(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.useUserNamespaces(1)

	// A ramfs cannot be ID-mapped, so its files stay those of the node's root.
	dir := m.shared("node")
	check(errors.Join(os.Mkdir(dir, 0o755), unix.Mount("ramfs", dir, "ramfs", 0, "mode=755")))
	defer unix.Unmount(dir, unix.MNT_DETACH)

	check(os.Mkdir(dir+"/closed", 0o700))
	for name, mode := range map[string]fs.FileMode{"public": 0o644, "private": 0o600, "closed/f": 0o644} {
		check(os.WriteFile(dir+"/"+name, []byte(name), mode))
	}

	f := m.startForFiles("", workload.Pod{Security: workload.Security{UserNamespace: true}})
	m.equal("what a command reads", m.exec("a", "cd /shared/node; cat private closed/f public 2>&-; true"), "public")
	m.equal("the public file", f.read("/shared/node/public"), "public")

	f.refuses("a private file", f.readTo("/shared/node/private", io.Discard), fs.ErrPermission)
	f.refuses("a closed directory", f.readTo("/shared/node/closed/f", io.Discard), fs.ErrPermission)
	f.refuses("writing", f.write("/shared/node/public", "x"), fs.ErrPermission)
	f.refuses("removing", f.removeAll("/shared/node/closed"), fs.ErrPermission)

	check(errors.Join(os.Mkdir(dir+"/open", 0o700), os.Chmod(dir+"/open", 0o777)))
	f.refuses("moving", f.move("/shared/node/public", "/shared/node/open/own/f"), fs.ErrPermission)
}

func TestFilesInMemoryCountInThePodsCgroup(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		f := m.startForFiles("", withThreeVolumes(workload.Pod{Limits: map[string]int64{"memory": 32 << 20}}))

		// Each place alone has room for it.
		large := strings.Repeat("x", 17<<20)
		m.ok(nil, f.write("/memory/f", large))
		f.refuses("a second file", f.write("/dev/shm/d/f", large), session.ErrLimit)
		m.equal("what is left of it", m.exec("a", "ls -A /dev/shm"), "")

		err := m.Session("default/a").ReadFile(m.ctx(), "/memory/f", io.Discard, session.ReadOptions{MaxBytes: 1 << 20})
		f.refuses("reading too much", err, session.ErrLimit)
	})
}

func TestFilesOfABrokenCallAreTakenBack(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.startForFiles("", workload.Pod{})
		for _, victim := range []string{"call", "node", "container"} {
			ctx, cancel := context.WithCancel(m.ctx())
			content, feed := io.Pipe()
			result := make(chan error)
			go func() {
				result <- m.Session("default/a").WriteFile(ctx, "/shared/d/f", content, session.WriteOptions{})
			}()

			feed.Write([]byte("a part"))
			m.awaitFile("d")
			switch victim {
			case "call":
				cancel()
			case "node":
				m.stop(unix.SIGKILL)
				m.start()
				m.awaitExec("a")
			case "container":
				m.remove("a")
			}

			m.equal("whether the call fails with its "+victim, <-result != nil, true)
			m.awaitIdleCopiers()
			m.equal("the volume after the end of the "+victim, fmt.Sprint(must(os.ReadDir(m.shared("")))), "[- begun]")
			cancel()
			feed.Close()
		}
	})
}

func TestStalledDownloadKeepsNoMountOfItsPod(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	f := m.startForFiles("truncate -s 500M /large", workload.Pod{})
	mounts := strings.TrimSpace(m.exec("a", "readlink /proc/self/ns/mnt"))

	content, to := io.Pipe()
	result := make(chan error)
	go func() { result <- f.readTo("/large", to) }()
	must(content.Read(make([]byte, 1)))

	// Only the copier holds them, and only until the pod ends.
	for _, fd := range must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", m.process.Process.Pid))) {
		if target, _ := os.Readlink(fd); target == mounts {
			m.Error("the node holds the container's mounts")
		}
	}

	m.remove("a")
	m.awaitIdleCopiers()
	content.Close()
	m.equal("whether the call fails", <-result != nil, true)
}

func TestTooManyAccountsAreRefused(t *testing.T) {
	m := newMachine(t, "crun")
	m.startForFiles("seq 60000 >>/etc/passwd", workload.Pod{})

	err := podFiles{m, "0"}.write("/f", "x")
	m.equal("whether the user is refused", errors.As(err, new(*clusterparts.FieldError)), true)
	m.ok(nil, podFiles{machine: m}.write("/f", "x"))
}

// sampleTraps returns each step with each victim, or a few of those unless the run is a long one.
func sampleTraps(steps ...string) (traps []trap) {
	for i, step := range steps {
		for j, victim := range []string{"node", "keeper", "both"} {
			if *podCount >= 3*len(steps) || i == j+1 && scale.ForRace(true, j == 0) {
				traps = append(traps, trap{step: step, victim: victim})
			}
		}
	}
	return traps
}

// springTrap runs a call that reaches the trap, and starts the node's program again if that has been killed.
func (m *machine) springTrap(at trap, call func(context.Context) error) error {
	m.Logf("the trap is %+v", at)
	victims := map[string]string{"node": fmt.Sprint(m.process.Process.Pid), "keeper": fmt.Sprint(m.keeper())}
	victims["both"] = victims["node"] + " " + victims["keeper"]

	file := m.Dir + "/traps/" + at.step
	check(os.WriteFile(file, []byte(victims[at.victim]), 0o600))

	ctx, cancel := context.WithCancel(m.ctx())
	defer cancel()

	result := make(chan error, 1)
	go func() { result <- call(ctx) }()
	m.await("the trap", func() bool { return unix.Access(file, unix.F_OK) != nil })

	if at.victim != "keeper" {
		m.await("the end of the node's program", m.hasEnded)
		cancel()
		defer m.start()
	}

	return <-result
}

func TestCopyKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root, whose next program and keeper can reach the container")
		f := m.startForFiles("", workload.Pod{})

		traps := sampleTraps("copier begun", "copier staged", "copier created", "copier renamed", "copier done")
		for _, at := range traps {
			m.exec("a", "rm -rf /work; mkdir /work; echo old >/work/a")
			archive := tarOfFiles(fstest.MapFS{
				"a":   {Data: []byte("new\n"), Mode: 0o644},
				"d/b": {Data: make([]byte, 2<<20), Mode: 0o644}, // more than the sockets hold
			})

			err := m.springTrap(at, func(context.Context) error { return f.unpack("/work", archive) })
			m.equal("whether the call succeeds", err == nil, at.victim == "keeper")
			m.awaitIdleCopiers()
			m.awaitExec("a")

			want := "old\n.\n./a\n"
			if err == nil || at.step == "copier renamed" || at.step == "copier done" {
				want = "new\n.\n./a\n./d\n./d/b\n"
			}
			m.equal("the directory", m.exec("a", "cd /work; cat a; find . | sort"), want)
		}
	})
}
