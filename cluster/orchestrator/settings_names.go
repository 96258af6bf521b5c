package orchestrator

import (
	"reflect"
	"regexp"
	"strings"
	"sync"
)

// The tag "fills" of a setting lists the fields of the library that get the setting's value, each as the Object and
// the Path of a clusterparts.FieldError with a dot between them. Without the tag, a setting fills the field of its own
// Go name in whatever its section fills. So `fills:"csi.Config"` on one section also names Drivers[0].Socket.

// namedSetting is the setting that fills a field of the library.
type namedSetting struct {
	name      string // with "[]" for the index of each list or map above the setting
	isSection bool
}

// settingsByField has the fields without their indexes. Some messages leave the package out, as in "Config.Token", so
// the map has those names too, unless they are ambiguous.
var settingsByField = sync.OnceValue(func() map[string]namedSetting {
	byField := map[string]namedSetting{}
	collectSettings(byField, reflect.TypeFor[settings](), "", []string{"cluster.Config"})

	byShortName := map[string][]namedSetting{}
	for field, setting := range byField {
		_, short, _ := strings.Cut(field, ".")
		if known := byShortName[short]; len(known) == 0 || known[0] != setting {
			byShortName[short] = append(known, setting)
		}
	}

	for short, found := range byShortName {
		if len(found) == 1 && strings.Contains(short, ".") {
			byField[short] = found[0]
		}
	}

	return byField
})

func collectSettings(byField map[string]namedSetting, section reflect.Type, sectionName string, sectionFills []string) {
	for field := range section.Fields() {
		if !field.IsExported() {
			continue
		}

		fills := strings.Fields(field.Tag.Get("fills"))
		if len(fills) == 0 {
			for _, outer := range sectionFills {
				fills = append(fills, outer+"."+field.Name)
			}
		}

		name := settingName(sectionName, field)
		inner, indexes := innermostType(field.Type)
		for _, filled := range fills {
			byField[filled] = namedSetting{name, isSection(inner)}
		}

		if isSection(inner) {
			collectSettings(byField, inner, name+indexes, fills)
		}
	}
}

// innermostType looks through pointers, lists and maps. indexes has "[]" for each list and map.
func innermostType(t reflect.Type) (inner reflect.Type, indexes string) {
	for ; !decodesItself(t); t = t.Elem() {
		switch t.Kind() {
		case reflect.Pointer:
		case reflect.Slice, reflect.Map:
			indexes += "[]"
		default:
			return t, indexes
		}
	}

	return t, indexes
}

var fieldIndex = regexp.MustCompile(`\[[^\]]*\]`)

// findSetting returns the name of the setting that fills a field such as "csi.Config.Drivers[0].Socket". A field that
// no setting fills was set by the program's own code, whose author needs the Go name.
func findSetting(field string) (name string, found bool) {
	plain := fieldIndex.ReplaceAllString(field, "")
	setting, found := settingsByField()[plain]

	// The error may be about a part of the setting's value, such as the key of a taint.
	for !found && strings.Contains(plain, ".") {
		plain = plain[:strings.LastIndex(plain, ".")]
		setting, found = settingsByField()[plain]
		if setting.isSection {
			return "", false
		}
	}

	name = setting.name
	for _, index := range fieldIndex.FindAllString(field, -1) {
		if strings.Contains(name, "[]") {
			name = strings.Replace(name, "[]", index, 1)
		} else {
			name += index
		}
	}

	return name, found
}
