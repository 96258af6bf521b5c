package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

// output prints results as text or as JSON.
type output struct{ asJSON bool }

// fields is a result that needs no type of its own.
type fields map[string]any

func (o *output) addOutputFlag(f *flag.FlagSet) { cli.OutputFlag(f, &o.asJSON, "one object a line") }

// printResult prints result as JSON, or else the text.
func (o output) printResult(w io.Writer, result any, format string, args ...any) error {
	if o.asJSON {
		return json.NewEncoder(w).Encode(result)
	}
	_, err := fmt.Fprintf(w, format, args...)
	return err
}

// printRevision prints the response to a write.
func (o output) printRevision(w io.Writer, revision uint64, err error) error {
	if err != nil {
		return err
	}
	return o.printResult(w, fields{"revision": revision}, "%d\n", revision)
}
