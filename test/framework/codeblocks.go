package framework

import (
	"regexp"
	"strings"
)

var (
	fencedBlock = regexp.MustCompile("(?ms)^( *)```(\\w*)\n(.*?)^ *```$")
	inlineCode  = regexp.MustCompile("`([^`]+)`")
)

// CodeBlock is a fenced code block in a Markdown document.
type CodeBlock struct {
	// Language is the word after the opening fence, such as "yaml". It is empty if there is none.
	Language string
	// Text is the content, without the indentation of an enclosing list.
	Text string
}

// SplitMarkdown returns a document without its fenced code blocks, and the blocks in order.
func SplitMarkdown(markdown string) (prose string, blocks []CodeBlock) {
	for _, match := range fencedBlock.FindAllStringSubmatch(markdown, -1) {
		indent, language, content := match[1], match[2], match[3]
		var text strings.Builder
		for line := range strings.Lines(content) {
			text.WriteString(strings.TrimPrefix(line, indent))
		}
		blocks = append(blocks, CodeBlock{Language: language, Text: text.String()})
	}
	return fencedBlock.ReplaceAllString(markdown, ""), blocks
}

// FindCommands returns the text in a Markdown document that may be a shell command: inline code, the lines of shell
// blocks, and the lines of console blocks that start with a prompt. It strips prompts and trailing comments.
func FindCommands(markdown string) []string {
	prose, blocks := SplitMarkdown(markdown)

	var commands []string
	for _, match := range inlineCode.FindAllStringSubmatch(prose, -1) {
		code := match[1] // may be wrapped over several lines
		commands = append(commands, strings.ReplaceAll(code, "\n", " "))
	}
	for _, block := range blocks {
		commands = append(commands, findBlockCommands(block)...)
	}
	return commands
}

// findBlockCommands returns the commands in a code block. It first joins each line that ends in a backslash with the
// next line. The block's language determines which lines are commands:
//   - In a shell block, every line is a command.
//   - In a console block, the lines that start with a prompt are commands. The other lines are output.
//   - Other languages have no commands.
func findBlockCommands(block CodeBlock) []string {
	joined := strings.ReplaceAll(block.Text, "\\\n", " ")

	var commands []string
	for line := range strings.Lines(joined) {
		line, hasPrompt := strings.CutPrefix(line, "$ ")
		isCommand := block.Language == "shell" || (block.Language == "console" && hasPrompt)
		if !isCommand {
			continue
		}
		command, _, _ := strings.Cut(line, " #")
		commands = append(commands, strings.TrimSpace(command))
	}
	return commands
}
