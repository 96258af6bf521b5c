// Package install tests that the modules which users fetch can be installed from the last commit.
package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const (
	module = "github.com/clusterparts/clusterparts"
	root   = "../../.."
)

var userModules = []string{
	".", "prom", "raftstore/etcdapi", "cluster/container", "cluster/csi", "cluster/wireguard", "cluster/apiserver",
	"cluster/orchestrator", "examples/orchestrator",
}

func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// go install refuses a module with either directive.
func TestNoReplaceOrExclude(t *testing.T) {
	for _, dir := range userModules {
		mod := run(t, filepath.Join(root, dir), "go", "mod", "edit", "-print", "go.mod")
		if strings.Contains(mod, "\nreplace ") || strings.Contains(mod, "\nexclude ") {
			t.Errorf("%s/go.mod has a replace or exclude line; put it in a go.work beside it", dir)
		}
	}
}

// TestInstall builds each nested module as its users do: against the version of the main module that it requires.
func TestInstall(t *testing.T) {
	useEmptyModuleCache(t)
	withOrigin, err := filepath.Abs(root + "/.ci/with-origin")
	if err != nil {
		t.Fatal(err)
	}

	bin := t.TempDir()
	t.Setenv("GOBIN", bin)
	for _, program := range []string{"raftstore/etcdapi/etcdkv", "examples/orchestrator"} {
		run(t, bin, withOrigin, "go", "install", "-ldflags=-s -w", module+"/"+program+"@latest")
		info := run(t, bin, "go", "version", "-m", filepath.Base(program))
		if !strings.Contains(info, "\tdep\t"+module+"\tv") || strings.Contains(info, "=>") {
			t.Errorf("%s is not built from a version of the main module:\n%s", program, info)
		}
	}

	for _, pkg := range []string{
		module + "/prom",
		module + "/cluster/container/image",
		module + "/cluster/csi",
		module + "/cluster/wireguard",
		module + "/cluster/apiserver",
		module + "/cluster/orchestrator",
	} {
		user := t.TempDir()
		err := os.WriteFile(filepath.Join(user, "user.go"), []byte("package user\nimport _ \""+pkg+"\"\n"), 0o600)
		if err != nil {
			t.Fatal(err)
		}
		run(t, user, "go", "mod", "init", "example.com/user")
		run(t, user, withOrigin, "go", "get", pkg+"@latest")
		run(t, user, "go", "build", ".")
	}
}

// useEmptyModuleCache keeps this commit out of the usual cache. All other modules come from there, and nothing from the
// network.
func useEmptyModuleCache(t *testing.T) {
	t.Helper()
	for _, dir := range userModules[1:] {
		run(t, filepath.Join(root, dir), "go", "list", "-deps", "./...") // fills the usual cache
		run(t, filepath.Join(root, dir), "go", "mod", "graph")
	}

	for name, value := range map[string]string{
		"GOPROXY":    "file://" + run(t, root, "go", "env", "GOMODCACHE") + "/cache/download",
		"GOMODCACHE": t.TempDir(),
		"GOFLAGS":    "-modcacherw -trimpath -buildvcs=false",
		"GOWORK":     "off",
		"GOSUMDB":    "off",
	} {
		t.Setenv(name, value)
	}
}
