package orchestrator

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

// changeSetting writes nothing unless the whole file is valid afterwards.
func changeSetting(_ context.Context, call *Call) error {
	p, name, value := call.program, call.Args[0], call.Args[1]
	file := cmp.Or(call.common.settingsFile, p.defaultSettingsFile())

	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reading the settings: %w", err)
	}

	text, err = replaceValue(text, name, value)
	if err == nil {
		err = p.checkChange(text, name)
	}
	if err != nil {
		return fmt.Errorf("%s is unchanged: %w", file, err)
	}

	if err := replaceFile(file, text); err != nil {
		return fmt.Errorf("saving the settings: %w", err)
	}

	return call.printf("Saved %s. A node reads the file when it starts.\n", file)
}

// checkChange asks the machine only about the section that changes, since the file may be meant for another machine.
func (p *program) checkChange(text []byte, name string) error {
	s, err := decodeSettings(text, p.Settings)
	if err != nil {
		return err
	}

	if section, _, _ := strings.Cut(name, "."); section == "containers" {
		return s.Containers.checkMachine()
	}
	return nil
}

// replaceFile keeps the file's mode, and a link to the file. A new file is private, since it may get a token.
func replaceFile(file string, text []byte) error {
	mode := fs.FileMode(0o600)
	if info, err := os.Stat(file); err == nil {
		mode = info.Mode().Perm()
	}
	if target, err := filepath.EvalSymlinks(file); err == nil {
		file = target
	}

	return atomicfile.WriteShared(file, text, mode)
}

// replaceValue keeps the order and the comments of the file.
func replaceValue(text []byte, name, value string) ([]byte, error) {
	var document, parsed yaml.Node
	err := yaml.Unmarshal(text, &document)
	if err := pastedyaml.Check(text, err); err != nil {
		return nil, err
	}

	if err := pastedyaml.Check([]byte(value), nil); err != nil {
		return nil, fmt.Errorf("the value of %s: %w", name, err)
	}
	if err := yaml.Unmarshal([]byte(value), &parsed); err != nil || len(parsed.Content) == 0 {
		return nil, fmt.Errorf(`%s: %.80q is no value in YAML; "null" stands for the default`, name, value)
	}

	// The parser drops the comments of a file that has nothing else.
	var out bytes.Buffer
	if len(document.Content) == 0 {
		document = yaml.Node{Kind: yaml.DocumentNode, Content: []*yaml.Node{{Kind: yaml.MappingNode}}}
		if comments := bytes.TrimSpace(text); len(comments) > 0 {
			out.WriteString(string(comments) + "\n")
		}
	}

	place := document.Content[0]
	for key := range strings.SplitSeq(name, ".") {
		place = findOrAddMember(place, key)
		if place == nil {
			return nil, fmt.Errorf("%.80s: there is no such setting", name)
		}
	}

	replacement := *parsed.Content[0]
	replacement.LineComment = place.LineComment
	*place = replacement

	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := encoder.Encode(&document); err != nil {
		return nil, err
	}

	return out.Bytes(), encoder.Close()
}

// findOrAddMember returns nil if the section is a plain value.
func findOrAddMember(section *yaml.Node, key string) *yaml.Node {
	if section.Tag == "!!null" {
		*section = yaml.Node{Kind: yaml.MappingNode}
	}
	if section.Kind != yaml.MappingNode {
		return nil
	}

	for pair := range slices.Chunk(section.Content, 2) {
		if pair[0].Value == key {
			return pair[1]
		}
	}

	member := &yaml.Node{Kind: yaml.MappingNode}
	section.Content = append(section.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, member)
	return member
}
