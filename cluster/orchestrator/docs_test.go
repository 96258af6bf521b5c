package orchestrator_test

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

// firstBlock returns the first block of code in a language that a page has.
func firstBlock(page, language string) string {
	return regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindStringSubmatch(page)[1]
}

func TestManualHasAllCommandsAndAValidConfiguration(t *testing.T) {
	manual := readText("../../docs/orchestrator/manual.md")
	usage := expectRun(t, orchestrator.Options{}, "help", 0, "")

	commands := regexp.MustCompile(`(?m)^  (\S.*?)   `).FindAllStringSubmatch(usage, -1)
	if len(commands) != strings.Count(usage, "\n  ") || len(commands) == 0 {
		t.Fatalf("only %d commands are found in:\n%s", len(commands), usage)
	}

	for _, command := range commands {
		if !strings.Contains(manual, "`"+command[1]+"`") {
			t.Errorf("the manual lacks %s", command[1])
		}
	}

	file := filepath.Join(t.TempDir(), "settings.yaml")
	writeText(t, file, firstBlock(manual, "yaml"))
	t.Setenv("ORCHESTRATOR_CONFIG", file)
	expectRun(t, orchestrator.Options{}, "unit", 0, "[Unit]")
}

// TestProgramOfTheDocs runs the Example.
func TestProgramOfTheDocsIsTheExample(t *testing.T) {
	page := readText("../../docs/orchestrator/extending.md")
	asProgram := strings.NewReplacer("package orchestrator_test", "package main", "func Example()", "func main()")
	if firstBlock(page, "go") != asProgram.Replace(readText("example_test.go")) {
		t.Error("the program on the page differs from example_test.go")
	}

	options := useSettings(t, firstBlock(page, "yaml"))
	options.Settings = new(Settings)
	expectRun(t, options, "unit", 0, "[Unit]")
}

// .ci/systemd tries that of the docs.
func TestUnitIsThatOfTheDocs(t *testing.T) {
	printed := expectRun(t, orchestrator.Options{}, "unit", 0, "ExecStart=/usr/local/bin/orchestrator up -existing\n")
	documented := readText("../../docs/library/clusterparts.service")

	own := regexp.MustCompile(`(?m)^(#|Description=|ExecStart=).*\n`)
	if own.ReplaceAllString(printed, "") != own.ReplaceAllString(documented, "") {
		t.Error("they differ in more than their names and programs")
	}
}
