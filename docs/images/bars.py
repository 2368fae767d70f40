"""Reads a Markdown table, and prints rates as an SVG of grouped bars."""

COLOURS = {"Troupe": "#4353d9", "etcd": "#8b949e", "Redis": "#d9904a"}
WIDTH, TOP, BAR_END, BAR_HEIGHT, GAP = 720, 64, 640, 18, 16


def rates(table):
    """For the first cell of each row of the table, the cells of the columns `SERVER /s` that are not empty."""
    head, _, *rows = ([cell.strip() for cell in line.split("|")] for line in table.splitlines() if line.startswith("|"))
    cells = {row[1]: dict(zip(head, row)) for row in rows}
    return {name: {server: row[f"{server} /s"] for server in COLOURS if row.get(f"{server} /s")} for name, row in cells.items()}


def draw(title, subtitle, groups, left):
    """`groups` has the rates of the servers for each label. The bars begin at `left`."""
    groups = {label: {server: int(rate.replace(",", "")) for server, rate in group.items()} for label, group in groups.items()}
    fastest = max(max(group.values()) for group in groups.values()) or 1
    servers = max(map(len, groups.values()))
    group_height = BAR_HEIGHT * servers + GAP
    height = TOP + group_height * len(groups)
    print(f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"')
    print('     font-family="sans-serif" font-size="13" fill="#1f2328">')
    print(f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>')
    text(16, 26, title, ' font-size="15" font-weight="bold"')
    text(16, 46, subtitle)
    for number, (label, group) in enumerate(groups.items()):
        top = TOP + group_height * number
        text(16, top + BAR_HEIGHT * (servers - 1) // 2 + 13, label, ' font-weight="bold"')
        for row, (server, rate) in enumerate(group.items()):
            y, length = top + BAR_HEIGHT * row, round((BAR_END - left) * rate / fastest)
            text(left - 6, y + 13, server, ' text-anchor="end"')
            print(f'<rect x="{left}" y="{y}" width="{length}" height="{BAR_HEIGHT - 2}" fill="{COLOURS[server]}"/>')
            text(left + length + 6, y + 13, f"{rate:,}")
    print("</svg>")


def text(x, y, content, attributes=""):
    print(f'<text x="{x}" y="{y}"{attributes}>{content}</text>')
