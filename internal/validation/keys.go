package validation

import "strings"

// NameFromKey fills in an object's empty namespace and name from the key of its row, and refuses those that contradict
// it. namespace is nil for a kind that has none.
func NameFromKey(kind, key string, namespace, name *string) error {
	errs := FieldErrors{Object: kind + " " + key}
	fill := func(path string, field *string, want string) {
		if *field != "" && *field != want {
			errs.Addf(path, "is %q; must be empty or %q, as in the key", *field, want)
		}
		*field = want
	}

	switch first, rest, ok := strings.Cut(key, "/"); {
	case namespace == nil:
		fill("name", name, key)
	case !ok:
		errs.Addf("key", "is %q; must be namespace/name, such as %q", key, "default/"+key)
	default:
		fill("namespace", namespace, first)
		fill("name", name, rest)
	}

	return errs.Err()
}
