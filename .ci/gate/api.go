package main

import (
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

const mainModule = "github.com/clusterparts/clusterparts"

// checkAPI compares the exported API with that of the last release. It prints the added names, and fails unless
// changeListFile has exactly the removed and the changed ones.
func checkAPI(out io.Writer) error {
	list, err := readChangeList()
	if err != nil {
		return err
	}

	changelog, err := os.ReadFile(changelogFile)
	if err != nil {
		return err
	}

	current, err := loadAPI(".")
	if err != nil {
		return err
	}

	return withLastRelease(func(dir string) error {
		released, err := loadAPI(dir)
		if err != nil {
			return fmt.Errorf("compiling the last release: %w", err)
		}

		printAdded(out, released.public, current.public)
		fmt.Fprintf(out, "%d packages compared; %d changes are listed\n", len(released.public), len(list))

		return checkChanges(out, findChanges(released, current), list, string(changelog))
	})
}

// findChanges describes each incompatible change, by the name that it has in changeListFile.
func findChanges(released, current api) map[string]string {
	changes := map[string]string{}
	for importPath, old := range released.public {
		folder, isBelowRoot := strings.CutPrefix(importPath, mainModule+"/")
		if !isBelowRoot {
			folder = path.Base(mainModule)
		}

		now := current.public[importPath]
		if now == nil {
			changes[folder] = "the package is removed"
			continue
		}

		for _, change := range incompatibleChanges(old, now, current.world) {
			name, description, _ := strings.Cut(change, ": ")
			changes[folder+"."+name] = description
		}
	}

	return changes
}

// checkChanges prints each unlisted change as a line for changeListFile, and each entry that is wrong.
func checkChanges(out io.Writer, changes map[string]string, list []listedChange, changelog string) error {
	var problems []error

	unlisted := maps.Clone(changes)
	for _, entry := range list {
		switch {
		case unlisted[entry.name] == "":
			problems = append(problems, fmt.Errorf("%s is unchanged or listed twice; remove it from %s",
				entry.name, changeListFile))
		case entry.isShown && !entry.hasStep(changelog):
			problems = append(problems, fmt.Errorf("%s was shown, but the newest section of %s has no step with `%s`",
				entry.name, changelogFile, entry.identifier()))
		}

		delete(unlisted, entry.name)
	}

	for _, name := range slices.Sorted(maps.Keys(unlisted)) {
		fmt.Fprintf(out, "unshown %s # %s\n", name, unlisted[name])
	}

	if len(unlisted) > 0 {
		problems = append(problems, fmt.Errorf(`%d changes are not listed; undo them, or copy the lines above into %s, `+
			`with "shown" where the user docs of the last release show the name`, len(unlisted), changeListFile))
	}

	return errors.Join(problems...)
}

// isPublic reports whether users can import a package. The examples are only to be copied.
func isPublic(path string) bool {
	return !strings.Contains(path+"/", "/internal/") && !strings.HasPrefix(path, mainModule+"/examples/")
}

// api has the packages of one commit, as they are on linux/amd64.
type api struct {
	public map[string]*types.Package
	world  map[string]*types.Package // the public packages and all that they import
}

// loadAPI compiles the public packages of the workspace in a folder.
func loadAPI(dir string) (api, error) {
	listed, err := goList(dir, "work")
	if err != nil {
		return api{}, err
	}

	var paths []string
	for _, p := range listed {
		if p.Name != "main" && len(p.GoFiles) > 0 && isPublic(p.ImportPath) {
			paths = append(paths, p.ImportPath)
		}
	}

	world, err := importCompiled(token.NewFileSet(), dir, paths)
	if err != nil {
		return api{}, err
	}

	public := map[string]*types.Package{}
	for _, importPath := range paths {
		public[importPath] = world[importPath]
	}

	return api{public: public, world: world}, nil
}
