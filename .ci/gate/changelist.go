package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

const (
	changeListFile = releasesDir + "/api-changes.txt"
	changelogFile  = "CHANGELOG.md"
)

// listedChange is a line of changeListFile: a name of the last release that is removed or changed on purpose.
type listedChange struct {
	name    string // such as "cluster/state.State.Drain", or the folder of a removed package
	isShown bool   // by the user docs of the last release
}

// identifier returns the last word of the name, which is what each use of it spells.
func (c listedChange) identifier() string {
	return c.name[strings.LastIndexAny(c.name, "./")+1:]
}

// hasStep reports whether the newest section of the changelog has the name as code.
func (c listedChange) hasStep(changelog string) bool {
	_, sections, _ := strings.Cut(changelog, "\n## ")
	newest, _, _ := strings.Cut(sections, "\n## ")
	word := regexp.MustCompile(`\b` + regexp.QuoteMeta(c.identifier()) + `\b`)

	for i, part := range strings.Split(newest, "`") {
		isCode := i%2 == 1
		if isCode && word.MatchString(part) {
			return true
		}
	}

	return false
}

func readChangeList() ([]listedChange, error) {
	text, err := os.ReadFile(changeListFile)
	if err != nil {
		return nil, err
	}

	var list []listedChange
	for line := range strings.Lines(string(text)) {
		entry, _, _ := strings.Cut(line, "#")

		words := strings.Fields(entry)
		if len(words) == 0 {
			continue
		}

		if len(words) != 2 || words[0] != "shown" && words[0] != "unshown" {
			return nil, fmt.Errorf(`%s has the line %q; want "shown NAME" or "unshown NAME"`, changeListFile, line)
		}

		list = append(list, listedChange{name: words[1], isShown: words[0] == "shown"})
	}

	return list, nil
}
