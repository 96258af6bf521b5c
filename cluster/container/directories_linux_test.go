package container_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"math"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (f podFiles) stat(path string) (session.FileInfo, error) {
	return f.Session("default/a").Stat(f.ctx(), path, session.FileOptions{User: f.user})
}

func (f podFiles) move(from, to string) error {
	return f.Session("default/a").Rename(f.ctx(), from, to, session.FileOptions{User: f.user})
}

func (f podFiles) removeAll(path string) error {
	return f.Session("default/a").RemoveAll(f.ctx(), path, session.FileOptions{User: f.user})
}

// list returns each name after a space.
func (f podFiles) list(dir string, depth int) (names string, _ error) {
	opts := session.FileOptions{User: f.user, Depth: depth}
	for info, err := range f.Session("default/a").ReadDir(f.ctx(), dir, opts) {
		if err != nil {
			return names, err
		}
		names += " " + info.Name
	}
	return names, nil
}

// watch returns when the watch has started. until returns the events before the one for a name.
func (f podFiles) watch(dir string, depth int) (until func(name string) (string, error)) {
	ctx, cancel := context.WithCancel(f.ctx())
	next, stop := iter.Pull2(f.Session("default/a").Watch(ctx, dir, session.FileOptions{User: f.user, Depth: depth}))
	f.Cleanup(func() { cancel(); stop() })

	until = func(name string) (string, error) {
		var seen strings.Builder
		for {
			event, err, _ := next()
			if err != nil || event.Name == name {
				return seen.String(), err
			}
			fmt.Fprintf(&seen, "%s %s; ", event.Op, event.Name)
		}
	}

	f.ok(until(""))
	return until
}

func failureOf[T any](_ T, err error) error { return err }

func TestFilesAreMovedAndRemovedAroundMounts(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	p := withThreeVolumes(workload.Pod{})
	p.Mounts = append(p.Mounts, workload.Mount{Volume: "disk", Path: "/above/again"})
	f := m.startForFiles("mkdir -p /d/e /p; echo x >/d/e/f; chmod 750 /d/e; ln -s e/f /d/l; mkfifo /p/fifo", p)

	m.ok(nil, errors.Join(f.move("/d", "/memory/new/d"), f.move("/memory/new/d", "/disk/d")))
	m.ok(nil, errors.Join(f.move("/bin", "/moved"), f.move("/moved", "/bin"))) // of the image
	m.ok(nil, f.move("/disk/d/e/f", "/above/again/d/e/f"))                     // onto itself
	f.refuses("a FIFO to another mount", f.move("/p", "/disk/new/p"), fs.ErrInvalid)
	f.refuses("a directory with a mount", f.move("/above", "/memory/above"), fs.ErrPermission)

	for _, path := range []string{"/disk", "/etc/hosts", "/ro/d"} {
		f.refuses("moving "+path, f.move(path, "/gone"), fs.ErrPermission)
		f.refuses("removing "+path, f.removeAll(path), fs.ErrPermission)
	}
	f.refuses("removing above a mount", f.removeAll("/above"), fs.ErrPermission)

	m.equal("what is left", m.exec("a", "cat /above/again/d/l; stat -c %a /ro/d/e; ls -A /disk; find /memory /p"),
		"x\n750\nd\n/memory\n/memory/new\n/p\n/p/fifo\n")

	deep := "/disk" + strings.Repeat("/z", 300)
	m.ok(nil, f.Session("default/a").Mkdir(m.ctx(), deep, session.FileOptions{}))
	f.refuses("listing a deep tree", failureOf(f.list("/disk", math.MaxInt)), session.ErrLimit)
	m.ok(nil, errors.Join(f.removeAll("/disk/z"), f.removeAll("/bin")))
	f.refuses("the image's directory", failureOf(f.stat("/bin")), fs.ErrNotExist)
}

func TestDirectoryCallsStayWithinTheContainer(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	outside := m.Dir + "/outside"
	check(errors.Join(os.Mkdir(outside, 0o777), os.WriteFile(outside+"/f", nil, 0o666)))
	f := m.startForFiles("ln -s "+outside+" /abs; ln -s ../outside /shared/up", workload.Pod{HostPID: true})

	for _, dir := range []string{"/abs", "/shared/up", "/.." + outside, "/shared/../outside"} {
		f.refuses("finding in "+dir, failureOf(f.stat(dir+"/f")), fs.ErrNotExist)
		f.refuses("listing "+dir, failureOf(f.list(dir, 1)), fs.ErrNotExist)
		f.refuses("moving from "+dir, f.move(dir+"/f", "/f"), fs.ErrNotExist)
		m.ok(nil, f.removeAll(dir+"/f"))
	}
	f.refuses("removing through /proc", f.removeAll("/proc/self/root"+outside), fs.ErrInvalid)

	names := must(f.list("/..", 2))
	m.equal("whether /proc is listed", strings.Contains(names, " proc "), true)
	m.equal("whether its content is", strings.Contains(names, " proc/"), false)

	// A directory and a link change places during its removal.
	for range 20 {
		check(errors.Join(os.MkdirAll(m.shared("t/d/e"), 0o777), os.Symlink(outside, m.shared("t/l"))))
		removed := make(chan error, 1)
		go func() { removed <- f.removeAll("/shared/t") }()

		for len(removed) == 0 {
			unix.Renameat2(0, m.shared("t/d"), 0, m.shared("t/l"), unix.RENAME_EXCHANGE)
		}
		m.ok(nil, f.removeAll("/shared/t"))
	}

	m.ok(os.Stat(outside + "/f"))
}

func TestDirectoryCallsHaveTheUsersRightsAndShowOwners(t *testing.T) {
	scale.Gate(t)

	for _, mapsUsers := range []bool{false, true} {
		t.Run(fmt.Sprint("userns=", mapsUsers), func(t *testing.T) {
			m := newMachine(t, "crun")
			m.require(userns.Current().HasUser(1000), "further users")
			if mapsUsers {
				m.useUserNamespaces(1)
			}

			p := withThreeVolumes(workload.Pod{Security: workload.Security{UserNamespace: mapsUsers}})
			root := m.startForFiles("echo ann:x:1234:77::/: >>/etc/passwd; mkdir -p /r/closed/in; chmod 700 /r/closed", p)
			ann := podFiles{m, "ann"}

			opts := session.WriteOptions{Owner: "ann", Attributes: &map[string]string{"user.a": "b"}}
			m.ok(nil, m.Session("default/a").WriteFile(m.ctx(), "/hers/f", strings.NewReader("x"), opts))
			m.ok(nil, root.move("/hers", "/disk/hers"))

			info, err := ann.stat("/disk/hers/f")
			m.equal("her file", fmt.Sprintln(info.Owner, info.Group, info.Attributes, err),
				"ann 77 map[user.a:b] <nil>\n")
			m.ok(nil, ann.removeAll("/disk/hers"))

			m.equal("what she sees", must(ann.list("/r", 9)), " closed")
			ann.refuses("listing", failureOf(ann.list("/r/closed", 1)), fs.ErrPermission)
			ann.refuses("finding", failureOf(ann.stat("/r/closed/in")), fs.ErrPermission)
			ann.refuses("moving", ann.move("/etc/passwd", "/disk/f"), fs.ErrPermission)
			ann.refuses("removing", ann.removeAll("/r"), fs.ErrPermission)

			until := ann.watch("/r", 9)
			m.exec("a", "mkdir /r/closed/secret /r/end")
			m.equal("what she has watched", must(until("end")), "")
		})
	}
}

func TestWatchFollowsTheContainersChanges(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	f := m.startForFiles("mkdir -p /w/d /disk/d", withThreeVolumes(workload.Pod{}))

	for _, dir := range []string{"/w", "/disk"} {
		flat, deep := f.watch(dir, 1), f.watch(dir, math.MaxInt)
		m.ok(nil, f.write(dir+"/d/f", "x"))
		m.exec("a", "cd "+dir+"; echo >>d/f; chmod 600 d/f; mv d/f g; rm g; mv d e; mkdir 1")
		m.equal("the events", must(deep("1")),
			"created d/f; written d/f; written d/f; changed d/f; moved d/f; created g; removed g; moved d; created e; ")

		m.exec("a", "cd "+dir+"; mkdir e/in; mv e /memory; mkdir 2")
		m.ok(deep("e/in"))
		m.equal("the events of one level", must(flat("1")), "created g; removed g; moved d; created e; ")
	}

	// The copier cannot read while the kernel's queue fills.
	flooded, last := f.watch("/shared", 1), f.watch("/w", 1)
	files := []*os.File{must(os.Create(m.shared("0"))), must(os.Create(m.shared("1")))}
	check(unix.Kill(m.copier(), unix.SIGSTOP))
	for i := range 2 * atoi(strings.TrimSpace(string(must(os.ReadFile("/proc/sys/fs/inotify/max_queued_events"))))) {
		must(files[i%2].WriteString("x"))
	}
	check(errors.Join(unix.Kill(m.copier(), unix.SIGCONT), files[0].Close(), files[1].Close()))
	f.refuses("a watch that is behind", failureOf(flooded("never")), session.ErrDropped)

	m.remove("a")
	f.refuses("the watch of a deleted pod", failureOf(last("never")), state.ErrNotRunning)
}
