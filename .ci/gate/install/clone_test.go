package install

import (
	"encoding/json"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	module  = "github.com/clusterparts/clusterparts"
	root    = "../../.."
	version = "v0.999.0"
)

// shell runs programs in one folder, with some further variables.
type shell struct {
	t   *testing.T
	dir string
	env []string
}

func (s shell) command(program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), program, args...)
	cmd.Dir = s.dir
	cmd.Env = append(cmd.Environ(), s.env...)

	return cmd
}

func (s shell) run(program string, args ...string) string {
	s.t.Helper()

	var stderr strings.Builder

	cmd := s.command(program, args...)
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		s.t.Fatalf("%s %s: %v\n%s%s", program, strings.Join(args, " "), err, out, &stderr)
	}

	return strings.TrimSpace(string(out))
}

func (s shell) runJSON(into any, program string, args ...string) {
	s.t.Helper()

	if err := json.Unmarshal([]byte(s.run(program, args...)), into); err != nil {
		s.t.Fatal(err)
	}
}

// clone is a repository without tags whose last commit has the files of the working tree.
type clone struct{ shell }

func newClone(t *testing.T) *clone {
	t.Helper()

	source, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}

	c := &clone{shell{t: t, dir: t.TempDir(), env: []string{"GOWORK=", "GIT_CONFIG_GLOBAL=" + os.DevNull}}}
	c.git("clone", "--shared", "--no-tags", "--no-checkout", source, ".")
	c.git("config", "user.name", "test")
	c.git("config", "user.email", "test@example.com")
	c.git("config", "gc.auto", "0")

	c.git("read-tree", "HEAD")
	c.git("--work-tree="+source, "add", "--all")
	c.git("commit", "--quiet", "--allow-empty", "--message=the working tree")
	c.git("reset", "--hard")

	return c
}

func (c *clone) git(args ...string) string {
	c.t.Helper()

	return c.run("git", args...)
}

// state describes the commits, the tags and the changed files.
func (c *clone) state() string {
	return c.git("show-ref", "--head") + "\n" + c.git("status", "--porcelain", "--ignored")
}

// user fetches this project from a clone, into an empty module cache. Other modules come from the usual cache if they
// are there.
type user struct {
	shell
	withOrigin string
	bin        string
}

func newUser(t *testing.T, c *clone) user {
	t.Helper()

	gopath := t.TempDir()
	proxies := "file://" + c.run("go", "env", "GOMODCACHE") + "/cache/download," + c.run("go", "env", "GOPROXY")
	env := []string{
		"GOPATH=" + gopath, "GOMODCACHE=" + gopath + "/pkg/mod", "GOBIN=" + gopath + "/bin", "GOPROXY=" + proxies,
		"GOWORK=off", "GOFLAGS=-modcacherw -trimpath", "CGO_ENABLED=0",
	}

	return user{shell{t, t.TempDir(), env}, filepath.Join(c.dir, ".ci/with-origin"), gopath + "/bin"}
}

// newUserOfArchives returns a user who has no repository to fetch from. Its only proxy is a folder with the module
// archives that the other user has downloaded.
func newUserOfArchives(t *testing.T, other user) user {
	t.Helper()

	other.t = t
	archives := other.run("go", "env", "GOMODCACHE") + "/cache/download"

	gopath := t.TempDir()
	env := slices.Concat(other.env, []string{
		"GOPATH=" + gopath, "GOMODCACHE=" + gopath + "/pkg/mod", "GOBIN=" + gopath + "/bin",
		"GOPROXY=file://" + archives, "GOSUMDB=off",
	})

	return user{shell: shell{t, t.TempDir(), env}, withOrigin: "env", bin: gopath + "/bin"}
}

func (u user) goCommand(args ...string) string {
	u.t.Helper()

	return u.run(u.withOrigin, append([]string{"go"}, args...)...)
}

type download struct{ Sum, GoModSum string }

func (u user) download(query string) (d download) {
	u.t.Helper()
	u.runJSON(&d, u.withOrigin, "go", "mod", "download", "-json", query)

	return d
}

type requirement struct{ Path, Version string }

type modFile struct {
	Require          []requirement
	Replace, Exclude []any
}

func readModFile(t *testing.T, dir string) (mod modFile) {
	t.Helper()
	shell{t: t, dir: dir}.runJSON(&mod, "go", "mod", "edit", "-json", "go.mod")

	return mod
}

func ownRequirements(t *testing.T, dir string) []requirement {
	t.Helper()

	return slices.DeleteFunc(readModFile(t, dir).Require, func(r requirement) bool {
		return !strings.HasPrefix(r.Path+"/", module+"/")
	})
}

func publicModules(t *testing.T, clone string) []string {
	t.Helper()

	dirs := strings.Fields(shell{t: t, dir: clone}.run("bash", "-c", ". .ci/modules.sh && public_modules"))
	if !slices.Contains(dirs, ".") || !slices.Contains(dirs, "examples/orchestrator") {
		t.Fatalf("the public modules are %q", dirs)
	}

	return dirs
}

func modulePath(dir string) string {
	return path.Join(module, dir)
}

func readFile(t *testing.T, name string) string {
	t.Helper()

	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}

	return string(data)
}
