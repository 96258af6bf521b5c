package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
)

var errNothingToServe = errors.New(
	"nothing to serve: no Gateway has a usable listener, and there is none for Ingresses",
)

// checkManifests prints the conditions and notes on standard output, and the problems on standard error.
func checkManifests(ctx context.Context, in *input, opt options, stdout io.Writer) error {
	translation, r, err := in.translateManifests(ctx, opt)
	if err != nil {
		return err
	}

	if opt.json {
		err = json.NewEncoder(stdout).Encode(r)
	} else {
		err = printConditions(stdout, r)
	}

	problems := r.listProblems()
	for _, p := range problems {
		in.Say("%s", p)
	}

	switch {
	case err != nil:
		return err
	case len(problems) > 0 || in.Faults() > 0:
		return errAnswerIsNo
	case len(translation.Spec.Listeners) == 0:
		return errNothingToServe
	}

	return nil
}

func printConditions(stdout io.Writer, r report) error {
	table := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "OBJECT\tFOR\tCONDITIONS")
	for _, o := range r.Objects {
		var groups []conditionGroup
		if o.Status != nil {
			groups = groupConditions(*o.Status)
		}

		for _, group := range groups {
			var words []string
			for _, c := range group.conditions {
				if c.Status == "True" {
					words = append(words, c.Type)
				} else if isProblem(c) {
					words = append(words, fmt.Sprintf("%s=False (%s)", c.Type, c.Reason))
				}
			}
			fmt.Fprintf(table, "%s\t%s\t%s\n", o.Object, group.scope, strings.Join(words, ", "))
		}

		switch {
		case len(groups) > 0: // the others have no conditions, such as an Ingress
		case len(o.Faults) > 0:
			fmt.Fprintf(table, "%s\t\tinvalid\n", o.Object)
		case o.Status == nil && strings.Contains(strings.Fields(o.Object)[0], "."):
			// The kind of a foreign policy has its group.
			fmt.Fprintf(table, "%s\t\tnot enforced\n", o.Object)
		case len(o.Problems) > 0:
			fmt.Fprintf(table, "%s\t\tnot served as written\n", o.Object)
		default:
			fmt.Fprintf(table, "%s\t\tserved\n", o.Object)
		}
	}

	printNotes(table, r)
	return table.Flush()
}

// printNotes prints each note once, with the objects that have it.
func printNotes(w io.Writer, r report) {
	objectsByNote := map[string][]string{}
	for _, o := range r.Objects {
		for _, note := range o.Notes {
			note = strings.TrimPrefix(note, "metadata.annotations.")
			objectsByNote[note] = append(objectsByNote[note], o.Object)
		}
	}

	if len(objectsByNote) > 0 {
		fmt.Fprintln(w, "\nWhat differs from ingress-nginx:")
	}

	for _, note := range slices.Sorted(maps.Keys(objectsByNote)) {
		fmt.Fprintf(w, "%s\n  %s\n", note, strings.Join(objectsByNote[note], ", "))
	}
}
