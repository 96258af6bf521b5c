package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/site"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The SDK from npm works with the README's three variables, also through a restart and a reboot of the worker.
func TestE2BClient(t *testing.T) {
	scale.Gate(t)

	s := openSDKSite(t)
	s.formCluster("")
	key := s.offerImage(busyboxImage(), "-memory 64 -disk 64")

	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()

	stdin, answers := s.openPipe()
	questions, stdout := s.openPipe()
	client := must(s.server.Start(ctx, stdin, stdout,
		"E2B_API_URL=http://127.0.0.1:8000", "E2B_SANDBOX_URL=http://127.0.0.1:8000", "E2B_API_KEY="+key,
		"node", filepath.Join(s.project, "client.js")))
	stdout.Close()

	for lines := bufio.NewScanner(questions); lines.Scan(); {
		t.Log(lines.Text())

		switch lines.Text() {
		case "restart the worker":
			s.check(s.workerNode.Kill())
			s.workerNode.Wait()
		case "reboot the worker":
			s.check(s.worker.CutPower())
			s.check(s.worker.PowerOn())
		default:
			continue
		}

		s.workerNode = s.startNode(s.worker)
		fmt.Fprintln(answers, "done")
	}

	s.check(client.Wait())
}

// sdkSite has the machines on which E2B's SDK runs. The SDK's default is a public service, and a site has no way out.
type sdkSite struct {
	*testing.T
	*site.Site
	project        string // the directory with node_modules
	server, worker *site.Machine
	workerNode     *box.Process
}

// The waiver is for kernels before 6.3.
const sdkSettings = "waive: [hostUsers]\n"

func openSDKSite(t *testing.T) *sdkSite {
	need.MachinesWithContainers(t)
	need.Programs(t, "node", "npm")
	if exec.Command("node", "-e", "process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)").Run() != nil {
		need.Missing(t, "Node.js 26 or later")
	}

	s := &sdkSite{T: t, project: t.TempDir()}
	s.check(os.CopyFS(s.project, os.DirFS("testdata/e2b")))
	s.runNPM("ci")

	program := site.Program{Name: "sandbox", Path: must(os.Executable()), Settings: sdkSettings}
	s.Site = must(site.Open(t.TempDir(), program))
	t.Cleanup(func() { s.Close() })

	s.server, s.worker = must(s.Boot("server")), must(s.Boot("worker"))
	t.Cleanup(func() {
		for _, m := range []*site.Machine{s.server, s.worker} {
			if log, _ := os.ReadFile(m.Log); t.Failed() {
				t.Logf("the log of the %s ends with:\n%s", m.Name, log[max(len(log)-4000, 0):])
			}
		}
	})

	return s
}

func (s *sdkSite) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// runNPM is the only step outside the site. It runs no code of the packages.
func (s *sdkSite) runNPM(args ...string) {
	npm := exec.Command("npm", append(args, "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund")...)
	npm.Dir = s.project
	if said, err := npm.CombinedOutput(); err != nil {
		need.Missing(s, "the packages from npm (%v: %s)", err, said)
	}
}

func (s *sdkSite) openPipe() (r, w *os.File) {
	r, w, err := os.Pipe()
	s.check(err)
	s.Cleanup(func() {
		r.Close()
		w.Close()
	})

	return r, w
}

func (s *sdkSite) writeFile(dir, name, content string) {
	name = filepath.Join(dir, name)
	s.check(os.MkdirAll(filepath.Dir(name), 0o700))
	s.check(os.WriteFile(name, []byte(content), 0o600))
}

func (s *sdkSite) startNode(m *site.Machine) *box.Process {
	node, _, err := m.StartNode(s.Context(), "sandbox up")
	s.check(err)
	return node
}

func (s *sdkSite) formCluster(serverSettings string) {
	s.writeFile(s.server.Home, "sandbox.yaml", sdkSettings+`taints: ["server:NoSchedule"]`+serverSettings)
	s.server.Env = append(s.server.Env, "SANDBOX_CONFIG=sandbox.yaml")

	s.startNode(s.server)
	s.workerNode = must(s.worker.Join(s.Context(), s.server, "worker"))
}

// offerImage makes the pool "base", and returns a key.
func (s *sdkSite) offerImage(files imagefile.Layer, poolFlags string) (key string) {
	image := imagefile.Image{Env: []string{"PATH=/usr/bin:/bin"}, Layers: []imagefile.Layer{files}}
	must(s.server.Run(s.Context(), must(image.Archive()), "sandbox image push - base:1"))
	must(s.server.Run(s.Context(), nil, "sandbox pool set base registry.cluster.local/base:1 "+poolFlags))
	return must(s.server.Run(s.Context(), nil, "sandbox key create alice -sandboxes 50 -snapshots 50"))
}

func busyboxImage() imagefile.Layer {
	files := imagefile.Layer{"tmp/": {Mode: 0o1777}}
	for tool := range strings.FieldsSeq(string(must(exec.Command("busybox", "--list").Output()))) {
		files["bin/"+tool] = imagefile.File{Link: "busybox"}
	}

	return must(files, files.AddProgram("bin/busybox", "busybox"))
}
