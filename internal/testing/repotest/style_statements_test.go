package repotest

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
)

// findWorkInHeaders finds each if and switch whose header does more than declare variables or assign err.
func findWorkInHeaders(s *goFile) (lines []int) {
	for n := range ast.Preorder(s.file) {
		var header ast.Stmt
		switch n := n.(type) {
		case *ast.IfStmt:
			header = n.Init
		case *ast.SwitchStmt:
			header = n.Init
		case *ast.TypeSwitchStmt:
			header = n.Init
		}

		if header != nil && !declaresOrAssignsErr(header) {
			lines = append(lines, s.firstLine(header))
		}
	}
	return lines
}

func declaresOrAssignsErr(header ast.Stmt) bool {
	assignment, ok := header.(*ast.AssignStmt)
	if !ok {
		return false
	}
	if assignment.Tok == token.DEFINE {
		return true
	}

	var assigned []string
	for _, target := range assignment.Lhs {
		if name := types.ExprString(target); name != "_" {
			assigned = append(assigned, name)
		}
	}

	return slices.Equal(assigned, []string{"err"})
}

var (
	// errorVariable matches the names that the project gives to errors.
	errorVariable = regexp.MustCompile(`(^|\.)(err|Err|err[A-Z]\w*|Err[A-Z]\w*|\w+Err)$`)
	// errorValue matches the functions that only read or build an error.
	errorValue = regexp.MustCompile(`(^|\.)(Err|Cause|New|Errorf|Join|Load|err[A-Z]\w*|\w+Error)$`)
)

// findEagerOrs finds each cmp.Or of errors that does work in a later argument. Such a call looks as if it stopped at
// the first error. The rule goes by names, since loading the types of all packages would take minutes.
func findEagerOrs(s *goFile) (lines []int) {
	ast.PreorderStack(s.file, nil, func(n ast.Node, parents []ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok || types.ExprString(call.Fun) != "cmp.Or" {
			return true
		}

		if slices.ContainsFunc(call.Args[1:], doesWork) && isError(call, parents) {
			lines = append(lines, s.firstLine(call))
		}
		return true
	})
	return lines
}

func doesWork(argument ast.Expr) bool {
	call, ok := argument.(*ast.CallExpr)
	return ok && !errorValue.MatchString(types.ExprString(call.Fun))
}

// isError reports whether the arguments or the use of a cmp.Or show that its result is an error.
func isError(or *ast.CallExpr, parents []ast.Node) bool {
	if slices.ContainsFunc(or.Args, namesError) {
		return true
	}

	switch use := parents[len(parents)-1].(type) {
	case *ast.AssignStmt:
		i := slices.Index(use.Rhs, ast.Expr(or))
		return i >= 0 && namesError(use.Lhs[i])
	case *ast.BinaryExpr:
		return types.ExprString(use.Y) == "nil"
	case *ast.ReturnStmt:
		return use.Results[len(use.Results)-1] == or && returnsError(parents)
	}
	return false
}

func namesError(e ast.Expr) bool { return errorVariable.MatchString(types.ExprString(e)) }

// returnsError reports whether the last result of the innermost function among parents is an error.
func returnsError(parents []ast.Node) bool {
	var results []*ast.Field
	for _, parent := range parents {
		switch f := parent.(type) {
		case *ast.FuncDecl:
			results = resultsOf(f.Type)
		case *ast.FuncLit:
			results = resultsOf(f.Type)
		}
	}
	return len(results) > 0 && types.ExprString(results[len(results)-1].Type) == "error"
}

func resultsOf(f *ast.FuncType) []*ast.Field {
	if f.Results == nil {
		return nil
	}
	return f.Results.List
}
