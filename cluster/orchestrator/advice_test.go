package orchestrator

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// advisedCommand matches a command line in a message, whose verb stands for the program's name.
var advisedCommand = regexp.MustCompile(`"%(?:\[\d\])?s ([a-z][^"]*)"`)

func TestAdviceNamesOnlyCommandsAndFlagsThatExist(t *testing.T) {
	p := callInDirectory(t, nil).program
	messages, _ := readMessages(t, "cluster/orchestrator")

	count := 0
	for _, message := range messages {
		for _, match := range advisedCommand.FindAllStringSubmatch(message, -1) {
			if strings.HasPrefix(match[1], "help ") {
				continue
			}

			count++
			isNamed := func(c Command) bool { return strings.HasPrefix(match[1]+" ", c.Name+" ") }
			i := slices.IndexFunc(p.builtins, isNamed)
			if i < 0 {
				t.Errorf("there is no command for %s", match[0])
				continue
			}

			flags, _ := p.builtins[i].ownFlags()
			for word := range strings.FieldsSeq(match[1]) {
				if name, isFlag := strings.CutPrefix(word, "-"); isFlag && flags.Lookup(name) == nil {
					t.Errorf("the command lacks the flag of %s", match[0])
				}
			}
		}
	}

	if count < 20 {
		t.Errorf("only %d commands are found in the messages", count)
	}
}
