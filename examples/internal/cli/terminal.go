package cli

import (
	"fmt"
	"io"
	"os"
	"strings"
)

// maxRows fits a 24-line terminal. Lines that have scrolled away could not be redrawn.
const maxRows = 22

// IsTerminal reports whether w is an interactive terminal.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0 && os.Getenv("TERM") != "dumb"
}

// Lines redraws a table in place on an interactive terminal.
type Lines struct{ drawn int }

// Erase removes the drawn lines, so that something else can be printed.
func (l *Lines) Erase(w io.Writer) {
	if l.drawn > 0 {
		fmt.Fprintf(w, "\x1b[%dA\r\x1b[J", l.drawn)
	}
	l.drawn = 0
}

// Draw replaces the drawn lines, truncating a long list.
func (l *Lines) Draw(w io.Writer, lines []string) {
	l.Erase(w)
	if more := len(lines) - maxRows; more > 0 {
		lines = append(lines[:maxRows:maxRows], fmt.Sprintf("and %d more", more))
	}
	// Turn off line wrapping, which would make the line count wrong.
	fmt.Fprintf(w, "\x1b[?7l%s\n\x1b[?7h", strings.Join(lines, "\n"))
	l.drawn = len(lines)
}
