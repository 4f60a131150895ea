# The script of demo.gif, for VHS (https://github.com/charmbracelet/vhs). `make recording` runs it.
Output docs/pictures/demo.gif

Set Shell bash
Set FontFamily "DejaVu Sans Mono"
Set FontSize 13
Set Width 1000
Set Height 460
Set Padding 12
Set Framerate 4
Set CursorBlink false

Type "make demo"
Sleep 500ms
Enter
Sleep 1s

# The start of the servers is cut out. The rest plays at its real speed.
Hide
Wait+Screen@5m /ready after/
Show
Wait@5m
Sleep 8s
