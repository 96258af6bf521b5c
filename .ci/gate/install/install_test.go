// Package install tests .ci/release on a copy of the working tree, and fetches the result as a user would.
package install

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// go install refuses a module with either directive.
func TestNoReplaceOrExclude(t *testing.T) {
	for _, dir := range publicModules(t, root) {
		mod := readModFile(t, filepath.Join(root, dir))
		if len(mod.Replace) > 0 || len(mod.Exclude) > 0 {
			t.Errorf("%s/go.mod has a replace or exclude line; go.work joins the modules", dir)
		}
	}
}

func TestRefusalsChangeNothing(t *testing.T) {
	c := newClone(t)
	c.git("tag", "v0.5.0")
	c.git("tag", "prom/v0.6.0")

	expectRefusal := func(want string, args ...string) {
		t.Helper()

		before := c.state()

		out, err := c.command(".ci/release", args...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), want) {
			t.Errorf("release %q: got the error %v and %q; want a refusal with %q", args, err, out, want)
		}

		if after := c.state(); after != before {
			t.Fatalf("release %q has changed the clone from\n%s\nto\n%s", args, before, after)
		}
	}

	expectRefusal("usage:")
	expectRefusal("usage:", "-tag")
	expectRefusal("usage:", "-push", "v0.7.0")

	for _, bad := range []string{"0.7.0", "v0.7", "v0.07.0", "v2.0.0", "v0.7.0+build", "v0.7.0 "} {
		expectRefusal("is not a version", "-tag", bad)
	}

	expectRefusal("the tag v0.5.0 exists", "-tag", "v0.5.0")
	expectRefusal("the tag prom/v0.6.0 exists", "-tag", "v0.6.0")
	expectRefusal("older than v0.5.0", "-tag", "v0.4.9")
	expectRefusal("older than v0.5.0", "-tag", "v0.5.0-rc.1")
	expectRefusal("there is no tag v0.7.0", "-build", "v0.7.0")

	c.git("tag", "v0.5.999")
	expectRefusal("has not made the tag v0.5.999", "-build", "v0.5.999")

	if err := os.WriteFile(filepath.Join(c.dir, "forgotten.go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	expectRefusal("the working tree has changes", "v0.7.0")
	expectRefusal("the working tree has changes", "-untagged")
}

func TestTag(t *testing.T) {
	c := newClone(t)
	base := c.git("rev-parse", "HEAD")

	c.run(".ci/release", "-tag", version)

	if parent := c.git("rev-parse", "HEAD~"); parent != base {
		t.Errorf("the release is not one commit on top of %s", base)
	}

	var want []string
	for _, dir := range publicModules(t, c.dir) {
		want = append(want, filepath.Join(dir, version))

		for _, required := range ownRequirements(t, filepath.Join(c.dir, dir)) {
			if required.Version != version {
				t.Errorf("%s requires %v", dir, required)
			}
		}
	}

	slices.Sort(want)

	if got := strings.Fields(c.git("tag", "--points-at", "HEAD")); !slices.Equal(got, want) {
		t.Errorf("the tags are %q, want %q", got, want)
	}

	checkModulesResolve(t, c, newUser(t, c), version)
}

// checkModulesResolve fetches each public module at a revision, and each version that a module requires, and compares
// the sums with go.sum. It also checks that the clone is clean, and that its workspace still loads.
func checkModulesResolve(t *testing.T, c *clone, u user, revision string) {
	t.Helper()

	c.run("go", "list", "-deps", "work")

	if changes := c.git("status", "--porcelain"); changes != "" {
		t.Errorf("the working tree has changes:\n%s", changes)
	}

	for _, dir := range publicModules(t, c.dir) {
		u.download(modulePath(dir) + "@" + revision)

		for _, required := range ownRequirements(t, filepath.Join(c.dir, dir)) {
			fetched := u.download(required.Path + "@" + required.Version)
			prefix := required.Path + " " + required.Version
			want := prefix + " " + fetched.Sum + "\n" + prefix + "/go.mod " + fetched.GoModSum + "\n"

			sums := readFile(t, filepath.Join(c.dir, dir, "go.sum"))
			if !strings.Contains(sums, want) || strings.Count(sums, required.Path+" ") != 2 {
				t.Errorf("%s/go.sum must have only these lines for that module:\n%s", dir, want)
			}
		}
	}
}
