package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
)

const (
	pullRegistry = "127.0.0.1:5000"
	pullName     = pullRegistry + "/app:1"
	manifestType = "application/vnd.oci.image.manifest.v1+json"
)

// pullImage has the image's blobs by digest, and its manifest also under its tag. Its layers are parts of the Go
// installation: many small files, and a few programs.
var pullImage = sync.OnceValues(func() (map[string][]byte, error) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return nil, err
	}

	files := map[string][]byte{}
	describe := func(mediaType string, data []byte) string {
		digest := fmt.Sprintf("sha256:%x", sha256.Sum256(data))
		files[digest] = data
		return fmt.Sprintf(`{"mediaType": %q, "digest": %q, "size": %d}`, mediaType, digest, len(data))
	}

	var layers, diffIDs []string
	for _, dir := range []string{"src/cmd", "src/runtime", "src/crypto", "bin"} {
		var packed bytes.Buffer
		packer, diffID := gzip.NewWriter(&packed), sha256.New()
		entries := tar.NewWriter(io.MultiWriter(packer, diffID))

		err := errors.Join(entries.AddFS(os.DirFS(filepath.Join(string(bytes.TrimSpace(root)), dir))), entries.Close(),
			packer.Close())
		if err != nil {
			return nil, err
		}

		layers = append(layers, describe("application/vnd.oci.image.layer.v1.tar+gzip", packed.Bytes()))
		diffIDs = append(diffIDs, fmt.Sprintf(`"sha256:%x"`, diffID.Sum(nil)))
	}

	config := fmt.Appendf(nil, `{"os": "linux", "architecture": %q, "rootfs": {"type": "layers", "diff_ids": [%s]}}`,
		runtime.GOARCH, strings.Join(diffIDs, ","))
	files["1"] = fmt.Appendf(nil, `{"schemaVersion": 2, "mediaType": %q, "config": %s, "layers": [%s]}`,
		manifestType, describe("application/vnd.oci.image.config.v1+json", config), strings.Join(layers, ","))
	describe(manifestType, files["1"])
	return files, nil
})

// origin is a registry with pullImage, in a network namespace of its own.
type origin struct {
	ns     *netns.NS
	server http.Server
	size   int          // of the image
	sent   atomic.Int64 // bytes of bodies
}

func openOrigin(ctx context.Context) (_ *origin, err error) {
	files, err := pullImage()
	if err != nil {
		return nil, err
	}

	o := &origin{size: -len(files["1"])} // the manifest is there twice
	for _, data := range files {
		o.size += len(data)
	}

	o.ns, err = netns.New()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUnjudged, err)
	}

	listener, err := o.ns.Listen(ctx, "tcp", pullRegistry)
	if err != nil {
		return nil, errors.Join(err, o.ns.Close())
	}

	o.server.Handler = http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		data := files[path.Base(request.URL.Path)]
		if strings.Contains(request.URL.Path, "/manifests/") {
			w.Header().Set("Content-Type", manifestType)
			w.Header().Set("Docker-Content-Digest", fmt.Sprintf("sha256:%x", sha256.Sum256(data)))
		}
		http.ServeContent(countedResponse{w, &o.sent}, request, "", time.Time{}, bytes.NewReader(data))
	})

	go o.server.Serve(listener) //nolint:errcheck // a pull would fail
	return o, nil
}

func (o *origin) close() {
	o.server.Close()
	o.ns.Close()
}

type countedResponse struct {
	http.ResponseWriter
	sent *atomic.Int64
}

func (w countedResponse) Write(p []byte) (int, error) {
	w.sent.Add(int64(len(p)))
	return w.ResponseWriter.Write(p)
}

// measureSharedPull returns what the origin has sent to five nodes, and the image's size, in MB.
func measureSharedPull(ctx context.Context) (sent, size float64, err error) {
	program, err1 := buildProgram(ctx, "../cluster/container/internal/benchshare")
	dir, err2 := scratchDir()
	if err := errors.Join(err1, err2); err != nil {
		return 0, 0, err
	}

	origin, err := openOrigin(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer origin.close()

	_, tops, err := timePull(origin.ns, exec.CommandContext(ctx, program, dir, pullName))
	for top := range strings.SplitSeq(tops, "\n") {
		if err == nil {
			_, err = os.Stat(top + "/gofmt")
		}
	}

	return float64(origin.sent.Load()) / 1e6, float64(origin.size) / 1e6, errors.Join(err, os.RemoveAll(dir))
}

// measurePulls lets each pull into an empty directory on disk, from a registry on loopback whose CPU does not count.
//
// In the peer's favour: it does not sync the unpacked files, and its start does not count, while ours does. In ours:
// ctr fetches the blobs and passes them to containerd, which under kubelet would fetch them itself.
func measurePulls(ctx context.Context) (r pullRound, err error) {
	bin, err := filepath.Abs(peerPath("containerd/usr/bin"))
	if _, missing := os.Stat(bin); err != nil || missing != nil {
		return r, errNoPeer
	}

	program, err := buildProgram(ctx, "../cluster/container/internal/benchpull")
	if err != nil {
		return r, err
	}

	origin, err := openOrigin(ctx)
	if err != nil {
		return r, err
	}
	defer origin.close()

	ns := origin.ns
	dir, err := scratchDir() // it stays until the end, so that no round removes files beside the next
	if err != nil {
		return r, err
	}

	r.theirs, err = pullWithContainerd(ctx, ns, bin, dir)
	if err != nil {
		return r, prefixError(containerd, err)
	}

	var top string
	r.ours, top, err = timePull(ns, exec.CommandContext(ctx, program, dir+"/ours", pullName))
	if err == nil {
		_, err = os.Stat(top + "/gofmt")
	}

	return r, prefixError("ours", err)
}

// timePull begins with nothing left to write, and returns what the command has printed.
func timePull(ns *netns.NS, cmd *exec.Cmd) (pullCost, string, error) {
	syscall.Sync()
	var printed []byte
	from := time.Now()
	if err := ns.Do(func() (err error) { printed, err = cmd.CombinedOutput(); return err }); err != nil {
		return pullCost{}, "", fmt.Errorf("%w: %s", err, outputTail(printed))
	}
	cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return pullCost{time.Since(from).Seconds(), cpu.Seconds()}, string(bytes.TrimSpace(printed)), nil
}

func pullWithContainerd(ctx context.Context, ns *netns.NS, bin, dir string) (pullCost, error) {
	config := fmt.Sprintf("version = 2\nroot = %q\nstate = %q\ngrpc.address = %q\n",
		dir+"/root", dir+"/state", dir+"/socket") +
		`disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]`
	if err := os.WriteFile(dir+"/config.toml", []byte(config), 0o600); err != nil {
		return pullCost{}, err
	}

	daemon := exec.CommandContext(ctx, "sh", "-c", `mount -t tmpfs none /run && exec "$0" --config "$1"`,
		bin+"/containerd", dir+"/config.toml")

	daemon.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	if err := ns.Do(daemon.Start); err != nil {
		return pullCost{}, err
	}
	defer func() { _, _ = daemon.Process.Kill(), daemon.Wait() }()

	ctr := func(args ...string) *exec.Cmd {
		return exec.CommandContext(ctx, bin+"/ctr", append([]string{"--address", dir + "/socket"}, args...)...)
	}

	for from := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if err := ns.Do(ctr("version").Run); err == nil {
			break
		} else if time.Since(from) > time.Minute {
			return pullCost{}, err
		}
	}

	before, err := cpuWithChildren(daemon.Process.Pid)
	if err != nil {
		return pullCost{}, err
	}

	cost, _, err := timePull(ns, ctr("images", "pull", "--plain-http", pullName))
	if err != nil {
		return cost, err
	}

	if _, err := os.Stat(dir + "/root/io.containerd.snapshotter.v1.overlayfs/snapshots/4/fs/gofmt"); err != nil {
		return cost, err
	}

	after, err := cpuWithChildren(daemon.Process.Pid)
	cost.cpu += after - before
	return cost, err
}

// cpuWithChildren returns seconds. containerd decompresses with unpigz where that is installed.
func cpuWithChildren(pid int) (seconds float64, err error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}

	const utime, ticksPerSecond = 11, 100 // the field, counted after the name
	for _, field := range strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))[utime : utime+4] {
		ticks, err := strconv.ParseFloat(field, 64)
		if err != nil {
			return 0, err
		}
		seconds += ticks / ticksPerSecond
	}

	return seconds, nil
}
