package main

import (
	"go/parser"
	"go/token"
	"strings"
	"testing"
)

func TestReadmeProgram(t *testing.T) {
	source, err := readmeProgram()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := parser.ParseFile(token.NewFileSet(), "main.go", source, 0); err != nil ||
		!strings.Contains(source, `clusterparts/cluster"`) {
		t.Errorf("not a program that uses cluster (%v):\n%s", err, source)
	}
}

func TestMeasureRebuild(t *testing.T) {
	t.Cleanup(removeBuilt)
	if cpu, err := measureRebuild("package main\n\nfunc main() {}\n")(t.Context()); err != nil || cpu <= 0 {
		t.Errorf("%v s, %v", cpu, err)
	}
	_, err := measureRebuild("package main\n\nfunc main() { missing() }\n")(t.Context())
	if err == nil || !strings.Contains(err.Error(), "missing") {
		t.Errorf("a program that does not compile: %v", err)
	}
}
