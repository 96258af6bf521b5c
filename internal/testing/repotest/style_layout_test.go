package repotest

import (
	"go/ast"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	maxColumns = 120
	tabColumns = 4

	// A line may be longer if a literal of this many columns is the reason: a message is easier to find in one piece.
	longLiteral = 60
)

func columns(text string) int {
	return utf8.RuneCountInString(text) + (tabColumns-1)*strings.Count(text, "\t")
}

// findLongLines finds the lines of more than maxColumns, apart from the rows of tables, long literals and URLs.
func findLongLines(s *goFile) (lines []int) {
	for i, text := range s.lines {
		if columns(text) > maxColumns && !strings.Contains(text, "https://") {
			lines = append(lines, i+1)
		}
	}

	exempt := map[int]bool{}
	for n := range ast.Preorder(s.file) {
		switch n := n.(type) {
		case *ast.BasicLit:
			s.exemptLiteral(n, exempt)
		case *ast.CompositeLit:
			s.exemptRows(n, exempt)
		}
	}

	return slices.DeleteFunc(lines, func(line int) bool { return exempt[line] })
}

func (s *goFile) exemptLiteral(literal *ast.BasicLit, exempt map[int]bool) {
	first, last := s.firstLine(literal), s.lastLine(literal)

	width := columns(literal.Value)
	isTheReason := width >= longLiteral && columns(s.lines[first-1])-width <= maxColumns-longLiteral
	if first == last && !isTheReason {
		return
	}

	for line := first; line <= last; line++ {
		exempt[line] = true
	}
}

// exemptRows exempts the rows of a table: the elements of a slice, array or map that each stand on one line.
func (s *goFile) exemptRows(table *ast.CompositeLit, exempt map[int]bool) {
	switch table.Type.(type) {
	case *ast.ArrayType, *ast.MapType:
	default:
		return
	}

	previous := s.positions.Line(table.Lbrace)
	for _, row := range table.Elts {
		line := s.firstLine(row)
		if len(table.Elts) > 1 && line > previous && line == s.lastLine(row) {
			exempt[line] = true
		}
		previous = s.lastLine(row)
	}
}
