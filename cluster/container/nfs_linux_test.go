package container_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"golang.org/x/sys/unix"
)

func hasNFSClient() bool {
	fd, err := unix.Fsopen("nfs", unix.FSOPEN_CLOEXEC)
	if err == nil {
		unix.Close(fd)
	}
	return err == nil
}

// exportDirectory starts the kernel's NFS server for version 4 at port 20490 of the tests' own network, and returns the
// exported directory. It fills the kernel's caches itself, so that no mountd is needed.
func exportDirectory(t *testing.T) string {
	control, dir := t.TempDir(), t.TempDir()
	if !hasNFSClient() || unix.Mount("nfsd", control, "nfsd", 0, "") != nil {
		if os.Getenv("CLUSTERPARTS_GUEST") != "" {
			t.Fatal("the guest's kernel has no NFS")
		}
		t.Skip("this needs root, and a kernel with NFS; see .ci/nightly containers nfs")
	}

	check(unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=1777"))
	write := func(file, text string) { check(os.WriteFile(file, []byte(text+"\n"), 0)) }
	t.Cleanup(func() {
		write(control+"/threads", "0")
		check(errors.Join(unix.Unmount(control, unix.MNT_DETACH), unix.Unmount(dir, unix.MNT_DETACH)))
	})

	const insecurePort, noSubtreeCheck, hasFSID = 0x2, 0x400, 0x2000
	expiry := time.Now().Add(24 * time.Hour).Unix()
	write("/proc/net/rpc/auth.unix.ip/channel", fmt.Sprint("nfsd 127.0.0.1 ", expiry, " tests"))
	write("/proc/net/rpc/nfsd.export/channel",
		fmt.Sprint("tests ", dir, " ", expiry, " ", insecurePort|noSubtreeCheck|hasFSID, " 65534 65534 0"))
	write("/proc/net/rpc/nfsd.fh/channel", fmt.Sprint(`tests 1 \x00000000 `, expiry, " ", dir))

	write(control+"/versions", "-3 +4")
	write(control+"/nfsv4gracetime", "10")
	write(control+"/portlist", "tcp 20490")
	write(control+"/threads", "2")
	return dir
}

// relay forwards NFS's port of an address to that server, and can hang.
type relay struct {
	mu      sync.RWMutex // locked while it hangs
	hanging bool
}

func newRelay(t *testing.T, addr string) *relay {
	r, listener := new(relay), must(net.Listen("tcp", addr+":2049"))
	t.Cleanup(func() { r.resume(); listener.Close() })

	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			server, err := net.Dial("tcp", "127.0.0.1:20490")
			if err != nil {
				client.Close()
				continue
			}
			go r.forward(client, server)
			go r.forward(server, client)
		}
	}()

	return r
}

func (r *relay) forward(to io.WriteCloser, from io.Reader) {
	defer to.Close()
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer)
		r.mu.RLock()
		r.mu.RUnlock() //nolint:staticcheck // it only waits
		if _, failed := to.Write(buffer[:n]); err != nil || failed != nil {
			return
		}
	}
}

func (r *relay) hang() { r.mu.Lock(); r.hanging = true }

func (r *relay) resume() {
	if r.hanging {
		r.hanging = false
		r.mu.Unlock()
	}
}

func onServer(server, path string, mount workload.Mount) workload.Pod {
	mount.Path = "/v"
	return mounting(workload.Volume{NFS: &workload.NFS{Server: server, Path: path}}, mount)
}

func nfsMounts() int {
	return strings.Count(string(must(os.ReadFile("/proc/self/mountinfo"))), " - nfs4 ")
}

func TestNodeWithoutAnNFSClientSaysSo(t *testing.T) {
	if hasNFSClient() {
		t.Skip("this kernel has one")
	}

	m := newMachine(t, "crun")
	m.start()
	m.put("a", "true", onServer("127.0.0.1", "/", workload.Mount{}))
	m.awaitPod("a", says("this node cannot mount NFS"))
}

func TestNFSVolumes(t *testing.T) {
	needIsolation(t)
	dir := exportDirectory(t)
	newRelay(t, "127.0.0.1")
	check(os.Mkdir(dir+"/a,b", 0o755))

	m := newMachine(t, "crun")
	m.start()
	m.run("writes", "echo one >/v/file", onServer("localhost", "/a,b", workload.Mount{SubPath: "part"}), "")
	m.equal("the server's file", string(must(os.ReadFile(dir+"/a,b/part/file"))), "one\n")

	// The relay stands in for the program of the service's pod.
	labels := clusterparts.Labels{"app": "files"}
	m.put("files", idle, workload.Pod{Labels: labels})
	newRelay(t, m.awaitPod("files", isReady).Addrs[0].String())
	ports := []clusterparts.ServicePort{{Port: 2049}}
	m.ok(m.Services.Put(m.ctx(), "default/files", clusterparts.Service{Selector: labels, Ports: ports}))
	m.run("by-service", "cat /v/part/file", onServer("files.default.svc", "/a,b", workload.Mount{}), "one\n")

	process := onServer("127.0.0.1", "/a,b", workload.Mount{})
	process.Command = []string{"sh", "-c", "cat $VOLUME_V/part/file"}
	process.Restart, process.Security.User, process.Security.Group = workload.Never, new(1000), new(1000)
	m.ok(m.Pods.Put(m.ctx(), "default/process", process))
	m.awaitLog("process", "one\n")

	m.put("missing", "true", onServer("127.0.0.1", "/none", workload.Mount{}))
	m.equal("the reason", m.awaitPod("missing", says("exports no such path")).Reason, "FailedMount")
	m.remove("missing")

	for name, v := range map[string]workload.PersistentVolume{
		"common": {NFS: &workload.NFS{}, MountOptions: []string{"hard,nfsvers=4.1", "port=20490", "rsize=32768"}},
		"fixed":  {NFS: &workload.NFS{ReadOnly: true}},
	} {
		v.Size, v.Modes, v.NFS.Server, v.NFS.Path = 1, workload.ReadWriteMany, "127.0.0.1", "/a,b/part"
		m.ok(m.PersistentVolumes.Put(m.ctx(), name, v))
		m.ok(m.Claims.Put(m.ctx(), "default/"+name, workload.Claim{Volume: name, Modes: workload.ReadWriteMany}))
	}

	m.put("claims", "echo two >>/rw/file; touch /ro/new 2>&1 | grep -c Read-only; await end; cat /ro/file", workload.Pod{
		Claims:   []string{"common", "fixed"},
		Mounts:   []workload.Mount{{Volume: "common", Path: "/rw"}, {Volume: "fixed", Path: "/ro"}},
		Security: workload.Security{FSGroup: new(1234)},
	})
	m.awaitLog("claims", "1\n")
	for _, option := range []string{"vers=4.1", "vers=4.2", "rsize=32768", "port=20490", "nosuid,nodev"} {
		if mounts := string(must(os.ReadFile("/proc/self/mountinfo"))); !strings.Contains(mounts, option) {
			m.Errorf("no mount has %s:\n%s", option, mounts)
		}
	}

	m.stop(unix.SIGKILL)
	m.start()
	m.touch("end")
	m.awaitPod("claims", hasSucceeded)
	m.equal("the log", m.log("claims"), "1\none\ntwo\n")

	m.deleteAll()
	m.equal("the mounts", nfsMounts(), 0)
	m.await("the mount points to go", func() bool { return len(must(filepath.Glob(m.Dir+"/node/nfs/*"))) == 0 })

	var stat unix.Stat_t
	check(unix.Stat(dir+"/a,b/part/file", &stat))
	m.equal("the file's group", stat.Gid, uint32(0))
}

func TestNFSServerThatHangsHoldsUpNothingElse(t *testing.T) {
	needIsolation(t)
	dir := exportDirectory(t)
	server := newRelay(t, "127.0.0.1")

	m := newMachine(t, "crun")
	m.start()
	onRoot := onServer("127.0.0.1", "/", workload.Mount{})
	onRoot.Grace = time.Second

	// This one ends with data to flush, which no signal interrupts.
	m.put("flushes", "exec 3>/v/dirty; echo open; await hang; head -c 100000 /dev/zero >&3; echo written"+idle, onRoot)
	m.put("stays", "echo open; await hang; echo kept >/v/kept; echo written"+idle, onRoot)

	// The start of this one's second container hangs in the keeper, which looks for its subPath.
	starts := onServer("127.0.0.1", "/", workload.Mount{SubPath: "part"})
	starts.Grace = time.Second
	starts.Init = []workload.Container{{
		Name:    "first",
		Image:   busybox,
		Command: shell("touch /shared/began; await hang"),
		Mounts:  []workload.Mount{{Volume: "shared", Path: "/shared"}},
	}}
	m.put("starts", idle, starts)

	m.awaitLog("flushes", "open\n")
	m.awaitLog("stays", "open\n")
	m.awaitFile("began")
	server.hang()
	m.touch("hang")

	m.put("waits", "true", onRoot)
	m.awaitPod("waits", says("has not answered"))
	m.run("other", "echo fine", workload.Pod{}, "fine\n")
	for _, name := range []string{"flushes", "starts", "waits"} {
		m.ok(m.Pods.Delete(m.ctx(), "default/"+name))
	}
	for _, name := range []string{"flushes", "starts", "waits"} {
		m.awaitGone(name)
	}
	m.equal("the mounts", nfsMounts(), 1)

	// The pod that stays has had no error.
	server.resume()
	m.awaitLog("stays", "open\nwritten\n")
	m.equal("its file", string(must(os.ReadFile(dir+"/kept"))), "kept\n")
}
