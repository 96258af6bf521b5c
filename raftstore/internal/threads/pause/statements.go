package pause

// statements is how many statements call At. The overlay replaces this file.
var statements = 0
