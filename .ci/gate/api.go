package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	mainModule  = "github.com/clusterparts/clusterparts"
	releasesDir = "testdata/released"
)

// publicModules returns the folders of the modules that users fetch: those of go.work, except prom/integration, which
// has only tests.
func publicModules() ([]string, error) {
	text, err := output("go", "work", "edit", "-json", "go.work")
	if err != nil {
		return nil, err
	}

	var workspace struct{ Use []struct{ DiskPath string } }

	err = json.Unmarshal(text, &workspace)
	if err != nil {
		return nil, fmt.Errorf("reading go.work: %w", err)
	}

	var dirs []string
	for _, use := range workspace.Use {
		if dir := filepath.Clean(use.DiskPath); dir != "prom/integration" {
			dirs = append(dirs, dir)
		}
	}

	return dirs, nil
}

// checkAPI prints each change that would break a program written against a release, and fails if there is one. It also
// prints the added names.
func checkAPI(out io.Writer) error {
	releases, err := readReleases()
	if err != nil {
		return err
	}

	current, err := loadPublicPackages()
	if err != nil {
		return err
	}

	broken := 0
	for _, name := range slices.Sorted(maps.Keys(releases)) {
		for _, old := range releases[name] {
			changes := []string{"the package is removed"}
			if now := current[old.Path()]; now != nil {
				changes = incompatibleChanges(old, now.types, now.world)
			}
			for _, change := range changes {
				fmt.Fprintf(out, "%s: %s: %s\n", name, old.Path(), change)
			}
			broken += len(changes)
		}

		fmt.Fprintf(out, "%s: %d packages compared\n", name, len(releases[name]))
	}

	printAdded(out, current, releases)

	if broken > 0 {
		return fmt.Errorf("%d incompatible changes", broken)
	}

	return nil
}

// pinAPI adds the API of the packages in dirs, or of all public packages, to a release. It overwrites nothing.
func pinAPI(out io.Writer, release string, dirs []string) error {
	current, err := loadPublicPackages()
	if err != nil {
		return err
	}

	var paths []string
	for _, dir := range dirs {
		paths = append(paths, filepath.ToSlash(filepath.Join(mainModule, dir)))
	}

	if len(dirs) == 0 {
		paths = slices.Collect(maps.Keys(current))
	}

	files := map[string][]byte{}
	for _, path := range paths {
		if current[path] == nil {
			return fmt.Errorf("%s is no package that users can import", path)
		}

		name := "root"
		if dir, ok := strings.CutPrefix(path, mainModule+"/"); ok {
			name = strings.ReplaceAll(dir, "/", "_")
		}

		file := filepath.Join(releasesDir, release, "api", name+".export.gz")
		if _, err := os.Stat(file); err == nil {
			return fmt.Errorf("%s exists, and a release never changes", file)
		}

		files[file], err = encodeExport(current[path].fset, current[path].types)
		if err != nil {
			return err
		}
	}

	for _, file := range slices.Sorted(maps.Keys(files)) {
		err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, files[file], 0o644))
		if err != nil {
			return err
		}
		fmt.Fprintln(out, file)
	}

	return nil
}

// isPublic reports whether an import path is part of the promise.
func isPublic(path string) bool {
	return !strings.Contains(path+"/", "/internal/") && !strings.HasPrefix(path, mainModule+"/examples/")
}

// publicPackage is a package that users can import, as it is on linux/amd64.
type publicPackage struct {
	types *types.Package
	fset  *token.FileSet
	world map[string]*types.Package // the public packages and all that they import, by path
}

// loadPublicPackages compiles the public packages, and returns them by import path.
func loadPublicPackages() (map[string]*publicPackage, error) {
	modules, err := publicModules()
	if err != nil {
		return nil, err
	}

	var paths []string
	for _, dir := range modules {
		listed, err := goList(dir, "./...")
		if err != nil {
			return nil, err
		}

		for _, p := range listed {
			if p.Name != "main" && len(p.GoFiles) > 0 && isPublic(p.ImportPath) {
				paths = append(paths, p.ImportPath)
			}
		}
	}

	fset := token.NewFileSet()

	world, err := importCompiled(fset, ".", paths)
	if err != nil {
		return nil, err
	}

	public := map[string]*publicPackage{}
	for _, path := range paths {
		public[path] = &publicPackage{world[path], fset, world}
	}

	return public, nil
}
