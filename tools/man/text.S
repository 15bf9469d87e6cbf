/* The Markdown of all manual pages as one string, which Makefile.inc has joined. */
	.section .rodata
	.globl man_text
	.type man_text, @object
man_text:
	.incbin "tools/man/manual.txt"
	.byte 0
	.size man_text, . - man_text
	.section .note.GNU-stack, "", @progbits
