-- A pandoc filter that adapts the Markdown of the manual to a terminal that is 80 columns wide.

local function roff(request)
  return pandoc.RawBlock("man", request)
end

local nothing = pandoc.RawInline("man", "\\&") -- keeps an empty line from being dropped
local line_break = pandoc.RawInline("man", "\n.br\n")

-- Options must be typed with minus signs, and very long names need places where a line may break.
local function word(str)
  local pieces = pandoc.List()
  for piece, mark in str.text:gmatch("([^-_/]*)([-_/]?)") do
    if mark == "-" then
      pieces:extend({ pandoc.Str(piece), pandoc.RawInline("man", "\\-") })
    else
      pieces:insert(pandoc.Str(piece .. mark))
    end
    if #str.text > 48 and mark ~= "" then
      pieces:insert(pandoc.RawInline("man", "\\:"))
    end
  end
  return pieces
end

-- The tables are too wide for a terminal, so each row becomes a list entry whose cells are labelled with their columns.
local function table_as_list(wide)
  local simple, entries = pandoc.utils.to_simple_table(wide), {}
  local function labelled(row, column)
    local label = pandoc.utils.blocks_to_inlines(simple.headers[column] or {})
    local cell = pandoc.utils.blocks_to_inlines(row[column])
    return #label > 0 and #cell > 0 and label .. { pandoc.Str(":"), pandoc.Space() } .. cell or cell
  end
  for _, row in ipairs(simple.rows) do
    local lines = pandoc.List()
    for column = 2, #row do
      local line = labelled(row, column)
      if #line > 0 and #lines > 0 then
        lines:insert(line_break)
      end
      lines:extend(line)
    end
    local term = pandoc.List({ nothing }) .. labelled(row, 1)
    table.insert(entries, { term, { { pandoc.Plain(lines) } } })
  end
  return pandoc.DefinitionList(entries)
end

-- Pandoc would select a constant-width font, which terminals lack and mandoc warns about.
local function code_block(block)
  local lines = pandoc.List({ roff(".PP"), roff(".RS 4\n.nf") })
  for line in (block.text .. "\n"):gmatch("(.-)\n") do
    lines:insert(pandoc.Plain({ nothing, pandoc.Str(line) }))
  end
  return lines .. { roff(".fi\n.RE") }
end

-- The sources keep "#" for the title of a page, so "##" is a section of the manual page.
local function heading(header)
  header.level = header.level - 1
  if header.level == 1 then
    header.content = pandoc.Inlines(pandoc.text.upper(pandoc.utils.stringify(header)))
  end
  return header
end

-- A heading already begins a paragraph.
local function first_paragraphs(blocks)
  for i = #blocks, 2, -1 do
    if blocks[i - 1].t == "Header" and blocks[i].t == "Para" then
      blocks[i] = pandoc.Plain(blocks[i].content)
    elseif blocks[i - 1].t == "Header" and blocks[i] == roff(".PP") then
      blocks:remove(i)
    end
  end
  return blocks
end

-- Formatters cannot parse a date whose hyphens are escaped, so the date is passed on as it is.
local function escape_words(page)
  page.meta.date = pandoc.Inlines({ pandoc.RawInline("man", pandoc.utils.stringify(page.meta.date or "")) })
  return pandoc.Pandoc(page.blocks:walk({ Str = word }), page.meta)
end

return {
  {
    Blocks = first_paragraphs,
    Code = function(code) return pandoc.Strong(code.text) end,
    CodeBlock = code_block,
    Header = heading,
    LineBreak = function() return line_break end,
    Link = function(link) return link.content .. pandoc.Inlines(" (" .. link.target .. ")") end,
    RawInline = function(tag) return pandoc.Str(tag.text) end, -- a placeholder such as <id> is not HTML
    Table = table_as_list,
  },
  { Pandoc = escape_words },
}
