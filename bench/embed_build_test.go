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
