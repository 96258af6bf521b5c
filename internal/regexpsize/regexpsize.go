// Package regexpsize bounds what a user's regular expressions cost, before they are compiled. A counted repetition is
// compiled into copies, so a short expression can take megabytes.
package regexpsize

import (
	"fmt"
	"regexp/syntax"
)

// The limits are in instructions, of about 40 bytes each. An ordinary expression has up to a few hundred.
const (
	MaxPerExpression = 10_000
	MaxPerObject     = 200_000
)

var (
	errTooLarge = fmt.Errorf("the expression is too large: it may have at most %d bytes and compiled instructions, "+
		"and x{1,n} counts x n times", MaxPerExpression)
	errOverBudget = fmt.Errorf("the object's expressions are too large: together they may have at most %d "+
		"compiled instructions", MaxPerObject)
)

// Measure returns the size of an expression in RE2 syntax. It fails if the expression is invalid or too large.
func Measure(expression string) (int, error) {
	if len(expression) > MaxPerExpression {
		return 0, errTooLarge
	}

	parsed, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return 0, err
	}

	size := countInstructions(parsed)
	if size > MaxPerExpression {
		return 0, errTooLarge
	}

	return size, nil
}

// countInstructions stops counting just above the limit, so that no product overflows.
func countInstructions(re *syntax.Regexp) (n int) {
	for _, sub := range re.Sub {
		n += countInstructions(sub)
	}

	switch re.Op {
	case syntax.OpConcat:
	case syntax.OpLiteral:
		n = len(re.Rune)
	case syntax.OpCharClass:
		n = 1 + len(re.Rune)/40 // each copy of a class such as \pL may get a table of its own
	case syntax.OpAlternate:
		n += len(re.Sub) - 1
	case syntax.OpCapture, syntax.OpStar:
		n += 2
	case syntax.OpRepeat:
		copies := max(re.Min, re.Max, 1)
		n = copies*n + copies - re.Min + 1 // an optional copy has a branch
	default:
		n++
	}

	return min(n, MaxPerExpression+1)
}

// Budget adds up the expressions of one object. The zero value has counted none.
type Budget struct{ spent int }

// Spend counts an expression. It fails as [Measure] does, and for each expression from the one that exceeds
// MaxPerObject.
func (b *Budget) Spend(expression string) error {
	if b.spent > MaxPerObject {
		return errOverBudget
	}

	size, err := Measure(expression)
	if err != nil {
		return err
	}

	b.spent += size
	if b.spent > MaxPerObject {
		return errOverBudget
	}

	return nil
}
