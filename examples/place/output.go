package main

import (
	"encoding/json"
	"fmt"
	"io"
)

func printResult(w io.Writer, result any, asJSON bool) error {
	if asJSON {
		return json.NewEncoder(w).Encode(result)
	}
	_, err := fmt.Fprintln(w, result)
	return err
}

func printJSONLines[T any](w io.Writer, results []T) error {
	for _, r := range results {
		if err := printResult(w, r, true); err != nil {
			return err
		}
	}
	return nil
}
