package apiserver

func (w *wiring) wireConsole() error { return nil }
