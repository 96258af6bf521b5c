package main

import (
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
)

// lastCommitFile names the last release as long as no version is tagged.
const lastCommitFile = releasesDir + "/last-commit"

// inNestedWorkspace calls check with a temporary workspace, which has the nested modules of the last release and the
// main module of the working tree. Those import its internal packages, and a user may upgrade the main module alone.
func inNestedWorkspace(check func(release, workspace string, modules []string) error) error {
	release, err := lastRelease()
	if err != nil {
		return err
	}

	workspace, err := os.MkdirTemp("", "nested")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(workspace) }()

	modules, err := extractNestedModules(release, workspace)
	if err != nil {
		return fmt.Errorf("extracting the nested modules of %s: %w", release, err)
	}

	err = joinWithMainModule(workspace, modules)
	if err != nil {
		return fmt.Errorf("making a workspace for the nested modules of %s: %w", release, err)
	}

	return check(release, workspace, modules)
}

// checkNested type-checks the nested modules of the last release against the main module of the working tree.
func checkNested(out io.Writer) error {
	return inNestedWorkspace(func(release, workspace string, modules []string) error {
		return reportTypeErrors(out, release, workspace, modules)
	})
}

func reportTypeErrors(out io.Writer, release, workspace string, modules []string) error {
	checked, problems, err := typeCheckModules(workspace, modules)
	if err != nil {
		return fmt.Errorf("loading the nested modules of %s: %w", release, err)
	}

	for _, problem := range problems {
		fmt.Fprintf(out, "%s: %s\n", release, strings.ReplaceAll(problem.Error(), workspace+"/", ""))
	}

	if len(problems) > 0 {
		return fmt.Errorf("the nested modules of %s do not compile with this main module", release)
	}

	fmt.Fprintf(out, "%s: %d packages of %d nested modules compile\n", release, checked, len(modules))

	return nil
}

// lastRelease returns the newest version tag among the ancestors of HEAD, or else the commit in lastCommitFile.
func lastRelease() (string, error) {
	tags, err := output("git", "-c", "versionsort.suffix=-", "tag", "--merged=HEAD", "--sort=-version:refname",
		"--list", "v[0-9]*")
	if err != nil {
		return "", err
	}

	if newest, _, _ := strings.Cut(string(tags), "\n"); newest != "" {
		return newest, nil
	}

	commit, err := os.ReadFile(lastCommitFile)

	return strings.TrimSpace(string(commit)), err
}

// extractNestedModules writes the public nested modules of a release into dir, and returns their folders.
func extractNestedModules(release, dir string) ([]string, error) {
	public, err := publicModules()
	if err != nil {
		return nil, err
	}

	files, err := gitFiles("ls-tree", "-r", "-z", "--name-only", release)
	if err != nil {
		return nil, err
	}

	modules := slices.DeleteFunc(public, func(module string) bool {
		return module == "." || !slices.Contains(files, module+"/go.mod")
	})
	if len(modules) == 0 {
		return nil, errors.New("there are none")
	}

	archive := filepath.Join(dir, "release.tar")

	_, err = output("git", append([]string{"archive", "-o", archive, release}, modules...)...)
	if err != nil {
		return nil, err
	}

	_, err = output("tar", "-x", "-C", dir, "-f", archive)

	return modules, err
}

// joinWithMainModule makes dir a workspace of the modules in it and the main module of the working tree.
func joinWithMainModule(dir string, modules []string) error {
	for _, module := range modules {
		err := adoptRequirements(filepath.Join(dir, module), module)
		if err != nil {
			return fmt.Errorf("setting the requirements of %s: %w", module, err)
		}
	}

	sums, err := readAllSums()
	if err != nil {
		return err
	}

	err = os.WriteFile(filepath.Join(dir, "go.work.sum"), sums, 0o600)
	if err != nil {
		return err
	}

	root, err := os.Getwd()
	if err != nil {
		return err
	}

	_, err = output("go", append([]string{"-C", dir, "work", "init", root}, modules...)...)

	return err
}

// adoptRequirements gives the module in the folder released the versions that the module in the folder current
// requires, so that the two share their compiled dependencies. What only the released module requires stays.
func adoptRequirements(released, current string) error {
	releasedMod, err := readModFile(released)
	if err != nil {
		return err
	}

	currentMod, err := readModFile(current)
	if err != nil {
		return err
	}

	versions := map[string]string{}
	for _, required := range slices.Concat(releasedMod.Require, currentMod.Require) {
		versions[required.Mod.Path] = required.Mod.Version
	}

	edit := []string{"mod", "edit"}
	for path, version := range versions {
		// The go command would fetch the go.mod of this project's required versions, which may not be published.
		if strings.HasPrefix(path+"/", mainModule+"/") {
			edit = append(edit, "-droprequire="+path)
		} else {
			edit = append(edit, "-require="+path+"@"+version)
		}
	}

	_, err = output("go", append(edit, "-fmt", filepath.Join(released, "go.mod"))...)

	return err
}

func readModFile(dir string) (*modfile.File, error) {
	file := filepath.Join(dir, "go.mod")

	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	return modfile.Parse(file, text, nil)
}

// readAllSums returns the checksums of the working tree's workspace and of all its modules.
func readAllSums() ([]byte, error) {
	files, err := gitFiles("ls-files", "-z", "go.work.sum", "*go.sum")
	if err != nil {
		return nil, err
	}

	var all []byte
	for _, file := range files {
		sums, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}

		all = append(all, sums...)
	}

	return all, nil
}

// typeCheckModules checks the packages of these modules from source, which is much cheaper than to compile them. All
// other packages come from the build cache.
func typeCheckModules(workspace string, modules []string) (checked int, problems []error, err error) {
	patterns := []string{"-deps"}
	for _, module := range modules {
		patterns = append(patterns, "./"+module+"/...")
	}

	listed, err := goList(workspace, patterns...)
	if err != nil {
		return 0, nil, err
	}

	// go list puts each package after its imports.
	var released []listedPackage

	imported := map[string]bool{}
	for _, p := range listed {
		if p.DepOnly {
			imported[p.ImportPath] = true
		} else if len(p.GoFiles) > 0 {
			released = append(released, p)
		}
	}

	fset := token.NewFileSet()

	world, err := importCompiled(fset, workspace, slices.Sorted(maps.Keys(imported)))
	if err != nil {
		return 0, nil, err
	}

	config := types.Config{Importer: world, Error: func(err error) { problems = append(problems, err) }}

	for _, p := range released {
		files, err := parseFiles(fset, p)
		if err != nil {
			return 0, nil, err
		}

		world[p.ImportPath], _ = config.Check(p.ImportPath, fset, files, nil) // config.Error gets all errors
	}

	return len(released), problems, nil
}

func parseFiles(fset *token.FileSet, p listedPackage) ([]*ast.File, error) {
	var files []*ast.File
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}

		files = append(files, file)
	}

	return files, nil
}

// output runs a program and returns what it has printed.
func output(program string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer

	cmd := exec.Command(program, args...)
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", cmd, err, &stderr)
	}

	return out, nil
}
