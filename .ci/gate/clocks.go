package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

var (
	testName = regexp.MustCompile(`^(Test|Fuzz|Example)([^a-z]|$)`)

	// The packages whose functions run a test in a bubble.
	bubbleMakers = []string{"synctest", "watchtest", "servertest"}

	// No bubble holds the kernel or another process.
	outsideBubbles = regexp.MustCompile(`^(nstest\.\w+|sitetest\.\w+|netns\.\w+|exec\.Command\w*|net\.(Listen|Dial)(Packet|Timeout|TCP|UDP|Unix)?|httptest\.New\w*Server)$`)

	// What reads a clock or starts something that does. All that runs in this project is made by a function called
	// Open.
	usesClock = regexp.MustCompile(`^(time\.(Now|Since|Until|Sleep|After|AfterFunc|Tick|NewTimer|NewTicker)|context\.With(Timeout|Deadline)\w*|` +
		`\w+test\.\w+|\w*\.?(Open|Local|Listen|Dial|Run|Follow)\w*)$`)
	usesNoClock = regexp.MustCompile(`^((os)?\.Open\w*|[tbf]?\.Run|(fs|io)test\.\w+)$`)
)

// shardSize is the most tests in one run. Smaller shards share the cores better, and each costs a start of the binary.
const shardSize = 40

// printShards divides the tests of a package into runs, and prints a line of three words for each:
//
//   - "virtual" if the load of the machine cannot matter to the tests, and otherwise "real";
//   - whether the package has bubbles of testing/synctest;
//   - the pattern for -run.
func printShards(out io.Writer, dir fs.FS) error {
	p, err := readTests(dir)
	if err != nil {
		return err
	}

	byClock := map[string][]string{}
	for _, test := range p.tests {
		clock := "virtual"
		if p.mayUseRealClock(test) {
			clock = "real"
		}
		byClock[clock] = append(byClock[clock], test)
	}

	for _, clock := range []string{"virtual", "real"} {
		for _, shard := range deal(byClock[clock]) {
			fmt.Fprintf(out, "%s %t ^(%s)$\n", clock, p.hasBubbles, strings.Join(shard, "|"))
		}
	}
	return nil
}

// deal hands the tests out in turn, since tests with similar names cost about the same.
func deal(tests []string) [][]string {
	shards := make([][]string, (len(tests)+shardSize-1)/shardSize)
	for i, test := range tests {
		shards[i%len(shards)] = append(shards[i%len(shards)], test)
	}
	return shards
}

// testPackage is what the declarations in a package's test files refer to. It knows names only, not types.
type testPackage struct {
	tests      []string
	isCommand  bool
	hasBubbles bool
	references map[string][]string // "name" or ".method", to those and to "qualifier.name"
}

func readTests(dir fs.FS) (*testPackage, error) {
	p := &testPackage{references: map[string][]string{}}
	files, err := fs.Glob(dir, "*_test.go")
	if err != nil {
		return nil, err
	}

	for _, file := range files {
		source, err := fs.ReadFile(dir, file)
		if err != nil {
			return nil, err
		}

		parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}

		p.isCommand = p.isCommand || strings.TrimSuffix(parsed.Name.Name, "_test") == "main"
		for _, decl := range parsed.Decls {
			p.addDeclaration(decl)
		}
	}

	slices.Sort(p.tests)
	p.tests = slices.Compact(p.tests)
	return p, nil
}

func (p *testPackage) addDeclaration(decl ast.Decl) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		name := decl.Name.Name
		if decl.Recv != nil {
			name = "." + name
		} else if testName.MatchString(name) && name != "TestMain" {
			p.tests = append(p.tests, name)
		}
		p.addReferences(name, decl)
	case *ast.GenDecl:
		for _, spec := range decl.Specs {
			if value, ok := spec.(*ast.ValueSpec); ok {
				for _, name := range value.Names {
					p.addReferences(name.Name, value)
				}
			}
		}
	}
}

func (p *testPackage) addReferences(from string, n ast.Node) {
	ast.Inspect(n, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Ident:
			p.references[from] = append(p.references[from], n.Name)
		case *ast.SelectorExpr:
			p.references[from] = append(p.references[from], "."+n.Sel.Name)
			if qualifier, ok := n.X.(*ast.Ident); ok {
				p.references[from] = append(p.references[from], qualifier.Name+"."+n.Sel.Name)
				p.hasBubbles = p.hasBubbles || slices.Contains(bubbleMakers, qualifier.Name)
			} else {
				p.addReferences(from, n.X)
			}
			return false
		}

		return true
	})
}

// mayUseRealClock is false for a test that stays in bubbles, and for one that only computes.
func (p *testPackage) mayUseRealClock(test string) bool {
	// Methods of different types share names. So a bubble counts only if functions lead to it, and a clock if anything
	// does.
	all, direct := p.reachable(test, true), p.reachable(test, false)
	inBubble := direct["synctest.Test"] || direct["servertest.Run"]
	if inBubble {
		all = direct
	}

	for name := range all {
		if outsideBubbles.MatchString(name) {
			return true
		}
		if !inBubble && usesClock.MatchString(name) && !usesNoClock.MatchString(name) {
			return true
		}
	}

	return p.isCommand && !inBubble // its tests run the program
}

func (p *testPackage) reachable(from string, throughMethods bool) map[string]bool {
	seen := map[string]bool{from: true}
	for queue := []string{from}; len(queue) > 0; queue = queue[1:] {
		for _, name := range p.references[queue[0]] {
			if !seen[name] && (throughMethods || name[0] != '.') {
				seen[name] = true
				queue = append(queue, name)
			}
		}
	}

	return seen
}
