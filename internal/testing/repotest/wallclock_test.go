package repotest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Changing the host's clock does not affect a running store or member, because these packages use only monotonic time.
// There are six exceptions: keys with a TTL expire by the clocks of a quorum; a backup records its creation time;
// a member's boot ID is derived from the wall clock
// (membership's scenario "clock jumps" covers the consequences); a restore, before the store runs, chooses its revision
// by it; a token of etcdapi carries the time of its issue to other nodes, where a wrong clock changes how long it stays
// valid unused; and a voter reports its time, which only names the cause of a refused certificate and gives
// Stats.ClockSkew.
func TestPartsReadNoWallClock(t *testing.T) {
	enterRoot(t)
	for part, allowed := range map[string][]string{
		"membership": {"newBoot: UnixMilli"},
		"raftstore":  {"newBackupInfo: Unix", "writeBackup: UnixNano", "advancePastLostRevisions: UnixMicro", "recordProbe: Unix", "newToken: UnixMilli", "verifyToken: UnixMilli", "Of: UnixMicro", "ToTime: UnixMicro", "FromTime: UnixMicro", "makeReport: Unix"},
	} {
		found, files, err := wallClockReads(part)
		found = slices.DeleteFunc(found, func(f string) bool {
			// File truncation and request rounds, not time.Time methods.
			return part == "raftstore" && (strings.HasSuffix(f, ": Truncate") || strings.HasSuffix(f, ": Round"))
		})
		if err != nil || files < 20 || !slices.Equal(found, allowed) {
			t.Errorf("%s: %d files, %v; the time of day is read in %q, allowed are %q",
				part, files, err, found, allowed)
		}
	}
}

// wallClockMethods are the methods of time.Time that expose the wall clock or strip the monotonic reading.
var wallClockMethods = []string{
	"Unix", "UnixNano", "UnixMilli", "UnixMicro", "Date", "Clock", "AppendFormat", "AddDate", "Round", "Truncate",
}

// wallClockReads lists the calls of wallClockMethods in non-test files under dir, as "function: method". It also
// returns the number of files read.
func wallClockReads(dir string) (found []string, files int, err error) {
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}

		f, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}

		files++
		for _, decl := range f.Decls {
			where := filepath.Base(path)
			if fn, ok := decl.(*ast.FuncDecl); ok {
				where = fn.Name.Name
			}

			ast.Inspect(decl, func(n ast.Node) bool {
				if sel, ok := n.(*ast.SelectorExpr); ok && slices.Contains(wallClockMethods, sel.Sel.Name) {
					if of, ok := sel.X.(*ast.Ident); !ok || of.Name != "math" {
						found = append(found, where+": "+sel.Sel.Name)
					}
				}
				return true
			})
		}

		return nil
	})

	return found, files, err
}
