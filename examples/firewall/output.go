package main

import (
	"encoding/json"
	"fmt"
	"strings"
)

// fields is a JSON object.
type fields map[string]any

// printResult prints value as a line of JSON with -o json, and otherwise text.
func (c *invocation) printResult(value any, text string) error {
	if c.json {
		return json.NewEncoder(c.stdout).Encode(value)
	}
	_, err := fmt.Fprintln(c.stdout, strings.TrimSuffix(text, "\n"))
	return err
}

// warnOnce prints a warning about the input, unless it was printed for the other side of a diff or before a reload.
func (c *invocation) warnOnce(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !c.warned[text] {
		c.warned[text] = true
		fmt.Fprintln(c.stderr, "firewall:", text)
	}
}

// describeEffect says "in force" only of rules that nothing on the host is known to hinder. The Enforcer logs the
// details.
func describeEffect(hostProblems int) string {
	if hostProblems > 0 {
		return fmt.Sprintf("loaded, but the host fails %d of its checks", hostProblems)
	}
	return "in force"
}

func splitLines(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
}
