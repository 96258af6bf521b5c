package install

import (
	"debug/buildinfo"
	"debug/elf"
	"flag"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

var build = flag.Bool("build", false, "also make a whole release, which compiles everything several times")

const quickstart = module + "/examples/quickstart@" + version

var (
	programs = []string{"examples/orchestrator", "raftstore/etcdapi/etcdkv"}
	machines = map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}

	assetSystems = []string{"linux", "darwin"}
	assetNames   = []string{"etcd", "kube-apiserver", "kubectl"}

	emulators = map[string]string{"amd64": "qemu-x86_64", "arm64": "qemu-aarch64"}
)

func TestWholeRelease(t *testing.T) {
	if !*build {
		t.Skip("it runs weekly, with -build")
	}

	for architecture := range machines {
		launcher(t, architecture) // fails before the builds if an emulator is missing
	}

	c := newClone(t)
	c.run(".ci/release", version)
	out := filepath.Join(c.dir, ".cache/release", version)

	t.Run("checksums", func(t *testing.T) {
		checked := shell{t: t, dir: out}.run("sha256sum", "--check", "--strict", "SHA256SUMS")

		files, _ := filepath.Glob(out + "/*-*")
		want := len(programs)*(len(machines)+1) + len(assetSystems)*len(machines) + 1
		if len(files) != want || strings.Count(checked, ": OK") != want {
			t.Errorf("want %d files with checksums; there are %q, and sha256sum says:\n%s", want, files, checked)
		}
	})

	for _, program := range programs {
		name := path.Base(program)

		for architecture := range machines {
			t.Run(name+" for "+architecture, func(t *testing.T) {
				file := filepath.Join(out, name+"-linux-"+architecture)
				checkIsStatic(t, file, architecture)
				checkVersion(t, file, architecture)
				checkLicences(t, file, readFile(t, filepath.Join(out, name+"-LICENSES.txt")))
			})
		}
	}

	for _, system := range assetSystems {
		for architecture := range machines {
			t.Run("assets for "+system+" "+architecture, func(t *testing.T) {
				checkAssets(t, out, system, architecture)
			})
		}
	}

	u := newUser(t, c)

	t.Run("install the assets", func(t *testing.T) {
		u := u
		u.t = t
		u.installAsReleased("cluster/apiserver/apitest/assets/...")

		released := unpackAssets(t, out, "linux", runtime.GOARCH)
		for _, name := range assetNames {
			if readFile(t, filepath.Join(u.bin, name)) != readFile(t, filepath.Join(released, name)) {
				t.Errorf("the installed %s differs from the released one", name)
			}
		}
	})

	// The flags are those of the release, so nothing is compiled again, and the result must be the same.
	for _, program := range programs {
		t.Run("install "+program, func(t *testing.T) {
			u := u
			u.t = t
			u.installAsReleased(program)

			name := path.Base(program)
			if readFile(t, filepath.Join(u.bin, name)) != readFile(t,
				filepath.Join(out, name+"-linux-"+runtime.GOARCH)) {
				t.Error("the installed program differs from the released program")
			}
		})
	}

	t.Run("quickstart from git", func(t *testing.T) {
		u := u
		u.t = t
		checkQuickstart(t, u.goCommand("run", quickstart))
	})

	t.Run("prom from git", func(t *testing.T) {
		u := u
		u.t = t
		checkProm(u)
	})

	t.Run("from archives", func(t *testing.T) { checkArchives(newUserOfArchives(t, u), out) })

	// Alone, a module has the dependencies of its own go.mod, which may be older than those of the workspace.
	for _, dir := range publicModules(t, c.dir) {
		t.Run("get "+modulePath(dir), func(t *testing.T) {
			u := u
			u.t = t

			u.dir = filepath.Join(c.dir, dir)
			u.goCommand("mod", "tidy", "-diff")
			packages := importablePackages(u)

			u.dir = t.TempDir()
			u.goCommand("mod", "init", "example.com/user")
			u.goCommand("get", modulePath(dir)+"@"+version)

			if len(packages) > 0 {
				u.goCommand(append([]string{"build", "-mod=mod"}, packages...)...)
			}

			for line := range strings.Lines(u.goCommand("list", "-m", module+"...")) {
				if !strings.HasSuffix(strings.TrimSpace(line), " "+version) {
					t.Errorf("the user gets %s", line)
				}
			}
		})
	}
}

// installAsReleased installs the programs in a folder of the project, with the flags of .ci/release.
func (u user) installAsReleased(dir string) {
	u.t.Helper()
	u.goCommand("install", "-tags=grpcnotrace", "-ldflags=-s -w", modulePath(dir)+"@"+version)
}

// checkArchives installs the programs, which must equal those in the folder out, and runs the quickstart and prom.
func checkArchives(u user, out string) {
	for _, program := range programs {
		u.installAsReleased(program)

		name := path.Base(program)
		released := filepath.Join(out, name+"-linux-"+runtime.GOARCH)
		if readFile(u.t, filepath.Join(u.bin, name)) != readFile(u.t, released) {
			u.t.Errorf("the installed %s differs from the released one", name)
		}
	}

	checkQuickstart(u.t, u.goCommand("run", quickstart))
	checkProm(u)
}

const promProgram = `package main

import (
	"fmt"

	"github.com/clusterparts/clusterparts/prom"
	"github.com/prometheus/client_golang/prometheus"
)

type stats struct{ Orders uint64 }

func main() {
	registry := prometheus.NewRegistry()
	registry.MustRegister(prom.Collector("shop", func() stats { return stats{7} }))
	families, err := registry.Gather()
	fmt.Println(families[0].GetName(), families[0].Metric[0].Counter.GetValue(), err)
}
`

// checkProm runs a new module's program that imports prom.
func checkProm(u user) {
	u.dir = u.t.TempDir()
	if err := os.WriteFile(filepath.Join(u.dir, "main.go"), []byte(promProgram), 0o600); err != nil {
		u.t.Fatal(err)
	}

	u.goCommand("mod", "init", "example.com/user")
	u.goCommand("get", modulePath("prom")+"@"+version)
	if said := u.goCommand("run", "-mod=mod", "."); !strings.Contains(said, "shop_orders_total 7 <nil>") {
		u.t.Errorf("the program with prom prints:\n%s", said)
	}
}

func checkQuickstart(t *testing.T, said string) {
	if !strings.Contains(said, "steps held") {
		t.Errorf("the quickstart prints:\n%s", said)
	}
}

func unpackAssets(t *testing.T, out, system, architecture string) (dir string) {
	dir = t.TempDir()
	shell{t: t, dir: dir}.run("tar", "-xzf", filepath.Join(out, "apitest-"+system+"-"+architecture+".tar.gz"))
	return dir
}

func checkAssets(t *testing.T, out, system, architecture string) {
	dir := unpackAssets(t, out, system, architecture)
	for _, name := range assetNames {
		file := filepath.Join(dir, name)
		checkLicences(t, file, readFile(t, filepath.Join(out, "apitest-LICENSES.txt")))

		info, err := buildinfo.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []debug.BuildSetting{{Key: "GOOS", Value: system}, {Key: "GOARCH", Value: architecture}} {
			if !slices.Contains(info.Settings, want) {
				t.Errorf("%s is not built with %v", name, want)
			}
		}
	}

	if system == "linux" {
		server := filepath.Join(dir, "kube-apiserver")
		checkIsStatic(t, server, architecture)

		said := shell{t: t, dir: dir}.run(launcher(t, architecture), server, "--version")
		if !strings.HasPrefix(said, "Kubernetes v1.") {
			t.Errorf("--version prints %q", said)
		}
	}
}

// importablePackages lists the packages that users can import from the module in the user's folder.
func importablePackages(u user) []string {
	listed := u.goCommand("list", "-f", `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}{{end}}`, "./...")

	return slices.DeleteFunc(strings.Fields(listed), func(path string) bool {
		return strings.Contains(path+"/", "/internal/")
	})
}

// launcher returns the program that starts a program of this architecture.
func launcher(t *testing.T, architecture string) string {
	t.Helper()

	if architecture == runtime.GOARCH {
		return "env"
	}

	for _, name := range []string{emulators[architecture], emulators[architecture] + "-static"} {
		if _, err := exec.LookPath(name); err == nil {
			return name
		}
	}

	t.Fatalf("%s is missing; Debian's package qemu-user has it", emulators[architecture])

	return ""
}

func checkIsStatic(t *testing.T, file, architecture string) {
	program, err := elf.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()

	if program.Machine != machines[architecture] {
		t.Errorf("the program is for %v", program.Machine)
	}

	for _, segment := range program.Progs {
		if segment.Type == elf.PT_INTERP || segment.Type == elf.PT_DYNAMIC {
			t.Errorf("the program is not static: it has the segment %v", segment.Type)
		}
	}
}

func checkVersion(t *testing.T, file, architecture string) {
	said := shell{t: t, dir: t.TempDir()}.run(launcher(t, architecture), file, "version")
	t.Log(said)

	if !strings.Contains(said, version+" (go") || !strings.Contains(said, "linux/"+architecture) {
		t.Errorf("the command version prints %q", said)
	}
}

func checkLicences(t *testing.T, file, licences string) {
	info, err := buildinfo.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	if !strings.Contains(licences, "== Go "+info.GoVersion+": LICENSE ==") {
		t.Error("Go's licence is missing")
	}

	for _, linked := range append(info.Deps, &info.Main) {
		if !strings.Contains(licences, "== "+linked.Path+"@"+linked.Version+": ") {
			t.Errorf("the licence of %s is missing", linked.Path)
		}

		if linked.Replace != nil || strings.HasPrefix(linked.Path, module) && linked.Version != version {
			t.Errorf("the program has %s %s, replaced by %v", linked.Path, linked.Version, linked.Replace)
		}
	}
}
