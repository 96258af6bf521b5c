package orchestrator

import (
	"flag"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

const settingsPage = "docs/configuration.md"

// readChapter returns the text below a page's heading of the second level, with its subsections.
func readChapter(t *testing.T, path, heading string) string {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	_, rest, isFound := strings.Cut(string(page), "\n## "+heading+"\n")
	if !isFound {
		t.Fatalf("%s has no section %q", path, heading)
	}

	chapter, _, _ := strings.Cut(rest, "\n## ")
	return chapter
}

func TestPageOfSettingsIsComplete(t *testing.T) {
	documented := readDocumentedDefaults(t)
	existing := slices.Sorted(maps.Keys(listSettingTypes(reflect.TypeFor[settings](), "")))
	existing = append(existing, listFlagsAndVariables(t)...)

	for _, name := range existing {
		if documented[name] == "" {
			t.Errorf("%s has no row for %s, with a default and a meaning", settingsPage, name)
		}
	}

	for name := range documented {
		if !slices.Contains(existing, name) {
			t.Errorf("%s lists %s, which does not exist", settingsPage, name)
		}
	}
}

// A reader may copy a default that the page gives as code. The other defaults are described in words.
func TestDocumentedDefaultsCanBeDecoded(t *testing.T) {
	documented := readDocumentedDefaults(t)
	leadingCode := regexp.MustCompile("^`([^`]+)`")

	for name, valueType := range listSettingTypes(reflect.TypeFor[settings](), "") {
		code := leadingCode.FindStringSubmatch(documented[name])
		if code == nil {
			continue
		}

		value, err := yaml.YAMLToJSONStrict([]byte(code[1]))
		if err != nil {
			t.Fatalf("reading the default of %s: %v", name, err)
		}

		for _, err := range findBadValues(value, valueType, name) {
			t.Error(err)
		}
	}
}

// readDocumentedDefaults returns the default in each of the page's rows, by the setting's name.
func readDocumentedDefaults(t *testing.T) map[string]string {
	t.Helper()
	reference := readChapter(t, settingsPage, "Settings reference")

	row := regexp.MustCompile("(?m)^[|] `([^`]+)` [|] (.+) [|] .+ [|]")
	defaults := map[string]string{}
	for _, cells := range row.FindAllStringSubmatch(reference, -1) {
		name := cells[1]
		if defaults[name] != "" {
			t.Errorf("%s lists %s twice", settingsPage, name)
		}
		defaults[name] = cells[2]
	}

	return defaults
}

// listSettingTypes returns the type of each setting in a section, at any depth, by the setting's name.
func listSettingTypes(section reflect.Type, sectionName string) map[string]reflect.Type {
	types := map[string]reflect.Type{}
	for field := range section.Fields() {
		if !field.IsExported() {
			continue
		}

		name := settingName(sectionName, field)
		inner, indexes := innermostType(field.Type)

		// This section decodes itself, because it may also be a plain URL.
		if inner == reflect.TypeFor[acmeSetting]() {
			inner = reflect.TypeFor[acmeFields]()
		}

		if isSection(inner) {
			maps.Copy(types, listSettingTypes(inner, name+indexes))
		} else {
			types[name] = field.Type
		}
	}

	return types
}

// listFlagsAndVariables returns what configures a node besides its file.
func listFlagsAndVariables(t *testing.T) []string {
	t.Helper()
	p, err := newProgram(Options{})
	if err != nil {
		t.Fatal(err)
	}

	names := []string{p.settingsVariable(), p.tokenVariable()}
	for _, commandName := range []string{"up", "join"} {
		flags := flag.NewFlagSet(commandName, flag.ContinueOnError)
		p.defineCommonFlags(flags, new(commonFlags))

		command, _ := p.findCommand([]string{commandName})
		if command.Flags != nil {
			command.Flags(flags)
		}

		flags.VisitAll(func(f *flag.Flag) { names = append(names, "-"+f.Name) })
	}

	return names
}
