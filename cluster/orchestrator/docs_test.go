package orchestrator_test

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

const (
	runbooksPage  = "runbooks.md"
	workloadsPage = "workloads.md"
)

// readSections returns the text below each heading of a page, up to the next heading of any level.
func readSections(page string) map[string]string {
	sections := map[string]string{}
	heading, isCode := "", false
	for line := range strings.Lines(readText("docs/" + page)) {
		if strings.HasPrefix(strings.TrimSpace(line), "```") {
			isCode = !isCode
		}

		if strings.HasPrefix(line, "##") && !isCode {
			heading = strings.Trim(line, "# \n")
		}
		sections[heading] += line
	}

	return sections
}

// firstBlock returns the first block of code in a language that a section has.
func firstBlock(section, language string) string {
	return regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindStringSubmatch(section)[1]
}

func TestManualHasAllCommandsAndAValidConfiguration(t *testing.T) {
	manual := readSections("README.md")
	usage := expectRun(t, orchestrator.Options{}, "help", 0, "")

	commands := regexp.MustCompile(`(?m)^  (\S.*?)   `).FindAllStringSubmatch(usage, -1)
	if len(commands) != strings.Count(usage, "\n  ") || len(commands) == 0 {
		t.Fatalf("only %d commands are found in:\n%s", len(commands), usage)
	}

	for _, command := range commands {
		if !strings.Contains(manual["Commands"], "`"+command[1]+"`") {
			t.Errorf("the manual lacks %s", command[1])
		}
	}

	file := filepath.Join(t.TempDir(), "settings.yaml")
	writeText(t, file, firstBlock(manual["Configuration"], "yaml"))
	t.Setenv("ORCHESTRATOR_CONFIG", file)
	expectRun(t, orchestrator.Options{}, "unit", 0, "[Unit]")
}

// TestProgramOfTheDocs runs the Example.
func TestProgramOfTheDocsIsTheExample(t *testing.T) {
	page := readSections("extending.md")
	asProgram := strings.NewReplacer("package orchestrator_test", "package main", "func Example()", "func main()")
	if firstBlock(page["A complete example"], "go") != asProgram.Replace(readText("example_test.go")) {
		t.Error("the program on the page differs from example_test.go")
	}

	options := useSettings(t, firstBlock(page["Add settings"], "yaml"))
	options.Settings = new(Settings)
	expectRun(t, options, "unit", 0, "[Unit]")
}

// .ci/systemd tries that of the docs.
func TestUnitIsThatOfTheDocs(t *testing.T) {
	printed := expectRun(t, orchestrator.Options{}, "unit", 0, "ExecStart=/usr/local/bin/orchestrator up -existing\n")
	documented := readText("../../docs/cluster/clusterparts.service")

	own := regexp.MustCompile(`(?m)^(#|Description=|ExecStart=).*\n`)
	if own.ReplaceAllString(printed, "") != own.ReplaceAllString(documented, "") {
		t.Error("they differ in more than their names and programs")
	}
}
