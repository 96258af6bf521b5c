package podrun

import "context"

// The released container module has no runner.Step.RemoveFiles. Its Undo deletes kept files unless the context has
// their fate.
//
// compat: v0.5.0

type fateKey struct{}

// ForUndo returns a context for runner.Step.Undo.
func ForUndo(ctx context.Context, fate Fate) context.Context {
	return context.WithValue(ctx, fateKey{}, fate)
}

// FateOf returns what ForUndo was given, or RemoveFiles.
func FateOf(ctx context.Context) Fate {
	fate, _ := ctx.Value(fateKey{}).(Fate)
	return fate
}
