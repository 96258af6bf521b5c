package main

import (
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
)

// alsoBuilds has what a package's tests build without importing it, as patterns of folders.
var alsoBuilds = map[string][]string{
	"raftstore/etcdapi/conformance": {"raftstore/etcdapi/etcdkv"},

	releasesDir + "/e26a5092/programs/directories": {"examples/orchestrator"},
	releasesDir + "/00292731/programs/directories": {"examples/sandbox"},
	releasesDir + "/c5a7b2cf/programs/directories": {"examples/sandbox"},

	releasesDir + "/v0.8.0/programs/commands":    {"examples/orchestrator", "examples/sandbox"},
	releasesDir + "/v0.8.0/programs/directories": {"examples/sandbox"},
	releasesDir + "/v0.8.0/programs/envtest":     {"cluster/apiserver/apitest/assets/*"},
	releasesDir + "/v0.8.0/programs/tools": {
		"examples/*", "cluster/container/examples/platform", "raftstore/etcdapi/etcdkv",
	},

	"cluster/apiserver/apitest/assets/kube-apiserver": {"cluster/apiserver/apitest/assets/*"},
}

// archiveTest measures the main module's archive, which a file of any kind can enlarge.
const archiveTest = ".ci/gate/archive"

// printPackages prints the folders that choose selects for the files in which the working tree differs from the commit
// base. Without a base it prints all.
func printPackages(out io.Writer, base string, choose func(g graph, changed []string) []string) error {
	files, err := gitFiles("ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return err
	}

	g, err := readGraph(os.DirFS("."), files)
	if err != nil {
		return err
	}

	dirs := slices.Sorted(maps.Keys(g))
	if base != "" {
		changed, err := changedFiles(base)
		if err != nil {
			return err
		}
		dirs = choose(g, changed)
	}

	for _, dir := range dirs {
		fmt.Fprintln(out, dir)
	}
	return nil
}

func changedFiles(base string) ([]string, error) {
	changed, err := gitFiles("diff", "-z", "--name-only", "--no-renames", base, "--")
	if err != nil {
		return nil, err
	}

	added, err := gitFiles("ls-files", "-z", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	return append(changed, added...), nil
}

func gitFiles(args ...string) ([]string, error) {
	cmd := exec.Command("git", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("git %s: %w", args[0], err)
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 }), nil
}

// graph has the packages of all modules, and the released programs, by folder.
type graph map[string]*node

type node struct {
	isCommand            bool
	imports, testImports []string // patterns of folders
}

// readGraph reads the imports from the files themselves. Unlike go list, that covers every system and build tag.
func readGraph(tree fs.FS, files []string) (graph, error) {
	g := graph{}
	for _, file := range files {
		dir := path.Dir(file)
		isProgram, _ := path.Match(releasesDir+"/*/programs/*", dir)
		if path.Ext(file) != ".go" || strings.HasPrefix(dir, "bench/peers/") ||
			strings.Contains("/"+file, "/testdata/") && !isProgram {
			continue
		}

		source, err := fs.ReadFile(tree, file)
		if errors.Is(err, fs.ErrNotExist) { // deleted, but not from the index
			continue
		} else if err != nil {
			return nil, err
		}

		parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.ImportsOnly)
		if err != nil {
			return nil, err
		}
		if g[dir] == nil {
			g[dir] = &node{testImports: slices.Clone(alsoBuilds[dir])}
		}

		g[dir].isCommand = g[dir].isCommand || parsed.Name.Name == "main"
		imports := &g[dir].imports
		if strings.HasSuffix(file, "_test.go") {
			imports = &g[dir].testImports
		}

		for _, spec := range parsed.Imports {
			imported, _ := strconv.Unquote(spec.Path.Value)
			if rest, ok := strings.CutPrefix(imported+"/", mainModule+"/"); ok {
				*imports = append(*imports, path.Clean(rest))
			}
		}
	}

	return g, nil
}

// edited returns the packages that have one of these files among their Go files.
func (g graph) edited(changed []string) []string {
	dirs := map[string]bool{}
	for _, file := range changed {
		if dir := path.Dir(file); g[dir] != nil && path.Ext(file) == ".go" {
			dirs[dir] = true
		}
	}
	return slices.Sorted(maps.Keys(dirs))
}

// affected returns the packages whose code or tests may behave differently after a change to these files.
func (g graph) affected(changed []string) []string {
	code := map[string]bool{}
	tests := map[string]bool{archiveTest: len(changed) > 0}
	markBelow := func(top string) {
		for dir := range g {
			if top == "." || strings.HasPrefix(dir+"/", top+"/") {
				code[dir] = true
			}
		}
	}

	for _, file := range changed {
		owner := path.Dir(file)
		for g[owner] == nil && owner != "." {
			owner = path.Dir(owner)
		}

		switch name := path.Base(file); {
		case strings.HasPrefix(file, ".ci/"), strings.HasPrefix(file, releasesDir+"/"):
			markBelow(".")
		case slices.Contains([]string{"go.mod", "go.sum", "go.work", "go.work.sum"}, name):
			markBelow(path.Dir(file))
			code[owner] = true
		case file == "README.md", file == "docs/benchmarks.md", strings.HasPrefix(file, "bench/results/"):
			tests["bench"] = true // their figures are generated
		case strings.HasPrefix(file, "docs/"), strings.Contains(file, "testdata/faults/"):
		case path.Ext(name) == ".md" && !strings.Contains(file, "testdata/"):
			code[owner] = code[owner] || g[owner] != nil && g[owner].isCommand // tests run the commands in its README
		case strings.HasSuffix(name, "_test.go"):
			tests[owner] = true
		default: // testdata too, since importers read each other's
			code[owner] = true
		}
	}

	maps.DeleteFunc(code, func(_ string, isChanged bool) bool { return !isChanged })
	hasChanged := func(pattern string) bool {
		for dir := range code {
			if ok, _ := path.Match(pattern, dir); ok {
				return true
			}
		}
		return false
	}

	for before := -1; before != len(code); {
		before = len(code)
		for dir, n := range g {
			if slices.ContainsFunc(n.imports, hasChanged) {
				code[dir] = true
			}
		}
	}

	return slices.DeleteFunc(slices.Sorted(maps.Keys(g)), func(dir string) bool {
		return !code[dir] && !tests[dir] && !slices.ContainsFunc(g[dir].testImports, hasChanged)
	})
}
