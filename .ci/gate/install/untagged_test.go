package install

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/mod/semver"
)

// installable has the programs that users install, and one of each other module that has programs.
var installable = []string{
	"examples/orchestrator", "examples/sandbox", "examples/kv", "raftstore/etcdapi/etcdkv",
	"cluster/apiserver/apitest/assets/...", "cluster/container/examples/platform",
}

func TestUntagged(t *testing.T) {
	c := newClone(t)
	base := c.git("rev-parse", "HEAD")

	c.run(".ci/release", "-untagged")
	c.run(".ci/release", "-untagged") // finds nothing to do

	if parent := c.git("rev-parse", "HEAD~"); parent != base {
		t.Errorf("the result is not one commit on top of %s", base)
	}

	if tags := c.git("tag"); tags != "" {
		t.Errorf("there are tags: %s", tags)
	}

	if files := c.git("diff", "--name-only", base, "--", ":!*go.mod", ":!*go.sum", ":!go.work"); files != "" {
		t.Errorf("the required commit differs in these files:\n%s", files)
	}

	for _, dir := range publicModules(t, c.dir) {
		for _, required := range ownRequirements(t, filepath.Join(c.dir, dir)) {
			if !strings.HasSuffix(required.Version, base[:12]) {
				t.Errorf("%s requires %v, not the commit %s", dir, required, base)
			}
		}
	}

	// Nothing that this user fetches is run, so the test need not depend on the checksum database.
	u := newUser(t, c)
	u.env = append(u.env, "GOSUMDB=off")
	want := newSelection(c)

	checkModulesResolve(t, c, u, "main")
	checkInstalling(u, want)
	checkImporting(u, c, want)
	checkNothingOlderIsFetched(u, want)
}

func TestUntaggedRefusesACommitWithAnEarlierDate(t *testing.T) {
	c := newClone(t)
	c.run("env", "GIT_COMMITTER_DATE=2001-01-01T00:00:00Z", "git", "commit", "--allow-empty", "--message=a wrong clock")
	before := c.state()

	out, err := c.command(".ci/release", "-untagged").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "is not later than") || c.state() != before {
		t.Errorf("got the error %v and %q; want a refusal that changes nothing", err, out)
	}
}

// selection says which versions a user of @main may get.
type selection struct {
	head, parent string            // as the hashes end a pseudo-version
	highest      map[string]string // by module: the highest version that a public module requires
}

func newSelection(c *clone) selection {
	s := selection{
		head:    c.git("rev-parse", "HEAD")[:12],
		parent:  c.git("rev-parse", "HEAD~")[:12],
		highest: map[string]string{},
	}

	for _, dir := range publicModules(c.t, c.dir) {
		for _, required := range readModFile(c.t, filepath.Join(c.dir, dir)).Require {
			if semver.Compare(required.Version, s.highest[required.Path]) > 0 {
				s.highest[required.Path] = required.Version
			}
		}
	}

	return s
}

func (s selection) allows(r requirement) bool {
	if strings.HasPrefix(r.Path+"/", module+"/") {
		return strings.HasSuffix(r.Version, s.head) || strings.HasSuffix(r.Version, s.parent)
	}

	// go mod tidy may also list a module that only the tests of a dependency import.
	highest, isRequired := s.highest[r.Path]

	return !isRequired || semver.Compare(r.Version, highest) <= 0
}

// linkedModule matches a module in the build information, which go install -n prints as a quoted string.
var linkedModule = regexp.MustCompile(`\\n(?:mod|dep)\\t([^\\]+)\\t([^\\]+)`)

func checkInstalling(u user, want selection) {
	for _, program := range installable {
		out, err := u.command(u.withOrigin, "go", "install", "-n", modulePath(program)+"@main").CombinedOutput()

		linked := linkedModule.FindAllStringSubmatch(string(out), -1)
		if err != nil || len(linked) == 0 {
			u.t.Fatalf("installing %s: %v\n%s", program, err, out[max(0, len(out)-2000):])
		}

		for _, match := range linked {
			if got := (requirement{match[1], match[2]}); !want.allows(got) {
				u.t.Errorf("%s links %v", program, got)
			}
		}
	}
}

func checkImporting(u user, c *clone, want selection) {
	for _, dir := range publicModules(u.t, c.dir) {
		// Without the workspace, the module's go.mod and go.sum must be complete.
		u.dir = filepath.Join(c.dir, dir)
		u.goCommand("mod", "tidy", "-diff")

		source := []string{"package user"}
		for _, imported := range importablePackages(u) {
			source = append(source, `import _ "`+imported+`"`)
		}

		u.dir = u.t.TempDir()
		err := os.WriteFile(filepath.Join(u.dir, "user.go"), []byte(strings.Join(source, "\n")), 0o600)
		if err != nil {
			u.t.Fatal(err)
		}
		u.goCommand("mod", "init", "example.com/user")

		for _, command := range [][]string{{"get", modulePath(dir) + "@main"}, {"mod", "tidy"}} {
			u.goCommand(command...)

			for _, got := range readModFile(u.t, u.dir).Require {
				if !want.allows(got) {
					u.t.Errorf("after go %s, an importer of %s requires %v", command, dir, got)
				}
			}
		}
	}
}

// The required commit itself requires older versions. If the go command read their go.mod, it could lift a user's
// dependencies, and would follow a chain that grows with each published state.
func checkNothingOlderIsFetched(u user, want selection) {
	downloads := os.DirFS(u.goCommand("env", "GOMODCACHE") + "/cache/download")

	err := fs.WalkDir(downloads, module, func(file string, _ fs.DirEntry, err error) error {
		fetched, isModFile := strings.CutSuffix(path.Base(file), ".mod")
		if isModFile && !want.allows(requirement{module, fetched}) {
			u.t.Errorf("the user has fetched %s", file)
		}

		return err
	})
	if err != nil {
		u.t.Fatal(err)
	}
}
