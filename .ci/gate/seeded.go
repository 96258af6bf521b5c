package main

import (
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
)

// seedTakers are the functions whose random input depends on CLUSTERPARTS_SEED or RAPID_SEED.
var seedTakers = []string{"scale.Seeds", "rapid.Check", "rapid.MakeCheck"}

// printSeeded prints the -run pattern for the tests of a package that take seeds, themselves or through a helper in the
// package's test files. It prints nothing if there is no such test.
func printSeeded(out io.Writer, dir fs.FS) error {
	p, err := readTests(dir)
	if err != nil {
		return err
	}

	var seeded []string
	for _, test := range p.tests {
		reached := p.reachable(test, true)
		if slices.ContainsFunc(seedTakers, func(name string) bool { return reached[name] }) {
			seeded = append(seeded, test)
		}
	}
	if len(seeded) == 0 {
		return nil
	}

	_, err = fmt.Fprintf(out, "^(%s)$\n", strings.Join(seeded, "|"))
	return err
}
