package container_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// fuseServer serves an empty directory. While it hangs, it reads requests and drops them, as a server does whose own
// backend has gone. Their callers then outlast SIGKILL.
type fuseServer struct {
	device  *os.File
	hangs   atomic.Bool
	dropped atomic.Int64
}

func (m *machine) mountFUSE(dir string) *fuseServer {
	m.require(ownsNamespaces(), "the right to mount")
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	m.require(err == nil && os.Geteuid() == 0, "/dev/fuse")

	check(os.Mkdir(dir, 0o755))
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other", fd)
	check(unix.Mount("test", dir, "fuse", 0, options))

	s := &fuseServer{device: os.NewFile(uintptr(fd), "fuse")}
	go s.serve()
	m.Cleanup(func() {
		s.device.Close()
		check(unix.Unmount(dir, unix.MNT_DETACH))
	})

	return s
}

func (s *fuseServer) serve() {
	const opGetattr, opStatfs, opInit = 3, 17, 26
	order := binary.NativeEndian

	for request := make([]byte, 1<<17); ; {
		if _, err := s.device.Read(request); err != nil {
			return
		}
		if s.hangs.Load() {
			s.dropped.Add(1)
			continue
		}

		var body []byte
		var status int32
		switch order.Uint32(request[4:]) {
		case opInit:
			body = make([]byte, 64)
			order.PutUint32(body, 7)
			order.PutUint32(body[4:], 31)
		case opGetattr:
			body = make([]byte, 104)
			order.PutUint64(body[16:], 1)
			order.PutUint32(body[76:], unix.S_IFDIR|0o755)
		case opStatfs:
			body = make([]byte, 80)
		default:
			status = -int32(unix.ENOSYS)
		}

		response := order.AppendUint32(order.AppendUint32(nil, uint32(16+len(body))), uint32(status))
		s.device.Write(append(append(response, request[8:16]...), body...)) // some requests take no response
	}
}

func withHostPath(path string) workload.Pod {
	return workload.Pod{
		Volumes: []workload.Volume{{Name: "host", HostPath: path}},
		Mounts:  []workload.Mount{{Volume: "host", Path: "/host"}},
	}
}

func TestHungMountStaysWithItsPods(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	server := m.mountFUSE(m.Dir + "/fuse")
	check(os.Symlink("fuse", m.Dir+"/link"))

	m.start()
	m.putCommandPod("running", withHostPath(m.Dir+"/link"))
	m.putCommandPod("other", workload.Pod{})

	server.hangs.Store(true)
	m.exec("running", "stat /host >/dev/null 2>&1 &")
	m.await("a request that hangs", func() bool { return server.dropped.Load() > 0 })
	for name, path := range map[string]string{"starting": "/fuse", "deleted": "/link/below"} {
		m.put(name, "true"+idle, withHostPath(m.Dir+path))
		m.awaitPod(name, says("it waits for the mount"))
	}
	m.remove("deleted")

	for _, signal := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
		m.stop(signal)
		m.start()
		m.awaitExec("other")
		m.awaitExec("running")
	}

	m.put("new", "true"+idle, workload.Pod{})
	m.place("new")
	m.awaitPod("new", isReady)
}

func TestHungRuntimeLetsTheNodeClose(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	script := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *' delete '*) touch %s/asked; while [ -e %[1]s/hangs ]; do "+
		"sleep 0.1; done; esac\nexec crun \"$@\"\n", m.shared(""))
	m.Runtime.Program = m.Dir + "/crun"
	check(os.WriteFile(m.Runtime.Program, []byte(script), 0o755))

	m.start()
	m.putCommandPod("a", workload.Pod{})
	m.putCommandPod("other", workload.Pod{})
	check(os.WriteFile(m.shared("hangs"), nil, 0o600))
	m.ok(m.Pods.Delete(m.ctx(), "default/a"))
	m.awaitFile("asked")

	m.stop(unix.SIGTERM)
	m.start()
	m.awaitExec("other")

	check(os.Remove(m.shared("hangs")))
	m.awaitGone("a")
}

func TestDamagedRecordStaysWithItsPod(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()

	damages := map[string]string{
		"pod":        "truncate -s 9 node/pods/default_pod/pod.json",
		"unreadable": "cd node/pods/default_unreadable; rm pod.json; mkdir pod.json",
		"container":  "truncate -s 9 node/pods/default_container/container.json",
		"kept":       "truncate -s 9 node/pods/default_kept/pod.json",
		"other":      "true",
	}
	for name := range damages {
		p := workload.Pod{Restart: workload.Always, KeepFiles: name == "kept"}
		m.put(name, "echo run >>/runs; exec sleep 3600 "+fmt.Sprint(len(name), "s"), p)
		m.awaitPod(name, isReady)
	}
	m.exec("kept", "echo work >/work")

	m.stop(unix.SIGTERM)
	for _, script := range damages {
		m.operate(script)
	}
	m.start()

	for _, name := range []string{"other", "pod", "container", "kept"} {
		m.awaitExec(name)
		m.await("a single process of the pod "+name, func() bool {
			count := 0
			for _, command := range listProcesses() {
				if strings.HasPrefix(command, fmt.Sprint("sleep 3600 ", len(name), "s")) {
					count++
				}
			}
			return count == 1
		})
	}

	m.equal("the kept file", m.exec("kept", "cat /work"), "work\n")
	m.awaitPod("unreadable", says("pod.json"))
}
