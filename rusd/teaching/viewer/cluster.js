// The members in a ring, and the messages between them.

import { arrange } from "./geometry.js";
import { MessageLayer } from "./messages.js";
import { blamed, highestTerm, isCandidate, isCut, nameOf, votersOf } from "./model.js";
import { termStyle } from "./palette.js";
import { LEGEND, shapeOf } from "./shapes.js";
import { html, useLayoutEffect, useRef, useState } from "../../web/vendor/preact.js";
import { leaderLines, messageText, typeText } from "./words.js";

const CROWN = "M-9 5L-11-5L-5.5-1L0-8L5.5-1L11-5L9 5z";

/** The ring.  `app.layer` is redrawn in every frame by the loop in app.js. */
export function Cluster({ app }) {
  const { state } = app.player;
  const stage = useRef();
  const canvas = useRef();
  const [size, setSize] = useState({ width: 0, height: 0 });
  const [hovered, setHovered] = useState(null);
  const ids = [...state.members.keys()];

  useLayoutEffect(() => {
    app.layer = new MessageLayer(canvas.current, app.history.recording.source === "lesson");
    app.layer.readColours();
    const observer = new ResizeObserver(([{ contentRect: { width, height } }]) => setSize({ width, height }));
    observer.observe(stage.current);
    return () => observer.disconnect();
  }, []);
  const layout = arrange(ids, size.width, size.height);
  useLayoutEffect(() => {
    app.layout = layout;
  });

  const find = (event) => {
    const box = stage.current.getBoundingClientRect();
    return app.layer.messageAt(event.clientX - box.left, event.clientY - box.top);
  };
  return html`
    <div class="stage" ref=${stage}
      onPointerMove=${(event) => setHovered(find(event) ?? null)}
      onPointerLeave=${() => setHovered(null)}
      onClick=${(event) => {
        const found = find(event);
        if (found) app.select({ event: found.message });
      }}>
      ${size.width > 0 && html`
        <svg width=${size.width} height=${size.height} aria-hidden="true">
          <${Links} state=${state} layout=${layout} />
          ${app.shows("term") && html`<${Status} state=${state} />`}
        </svg>`}
      <canvas ref=${canvas} aria-hidden="true"></canvas>
      ${size.width > 0 && html`
        <svg width=${size.width} height=${size.height} role="group" aria-label="Members of the cluster">
          ${ids.map((id) => html`
            <${Member} key=${id} app=${app} state=${state} member=${state.members.get(id)} layout=${layout} />`)}
        </svg>`}
      ${hovered && html`<${Tip} state=${state} hovered=${hovered} layout=${layout} />`}
    </div>`;
}

function Links({ state, layout }) {
  const members = [...layout.at];
  return members.flatMap(([from, one], place) => members.slice(place + 1).map(([to, other]) => {
    const cut = isCut(state, from, to);
    const middle = `translate(${(one.x + other.x) / 2} ${(one.y + other.y) / 2})`;
    return html`
      <g key="${from}-${to}" class="link ${cut ? "cut" : ""}">
        <line x1=${one.x} y1=${one.y} x2=${other.x} y2=${other.y} />
        ${cut && html`<circle r="7" transform=${middle} /><path d="M-3.5-3.5l7 7M3.5-3.5l-7 7" transform=${middle} />`}
      </g>`;
  }));
}

/** Which term it is, and who leads.  It is in a corner, because messages cross the middle. */
function Status({ state }) {
  return html`
    <g class="status">
      <text y="18">term ${highestTerm(state)}</text>
      ${leaderLines(state).map((text, place) => html`
        <text key=${place} class="small" y=${20 + 17 * (place + 1)}>${text}</text>`)}
    </g>`;
}

function Member({ app, state, member, layout }) {
  const { radius } = layout;
  const { x, y } = layout.at.get(member.id);
  const isDown = member.state === "down";
  const isSelected = app.selection.member === member.id;
  const role = app.roleOf(member);
  const classes = ["member", "term", role, isSelected && "selected"].filter(Boolean).join(" ");
  const choose = () => app.select({ member: isSelected ? undefined : member.id });
  const size = Math.min(17, (radius * 2.6) / Math.max(3, member.name.length));
  return html`
    <g class=${classes} style=${termStyle(isDown ? 0 : member.term)} transform="translate(${x} ${y})"
      role="button" tabindex="0" aria-pressed=${isSelected} aria-label=${memberText(state, member)}
      onClick=${(event) => { event.stopPropagation(); choose(); }}
      onKeyDown=${(event) => {
        if (event.key === "Enter" || event.key === " ") { event.preventDefault(); event.stopPropagation(); choose(); }
      }}>
      <circle class="focus" r=${radius + 11} />
      <circle class="body" r=${radius} />
      ${blamed(state).member === member.id && html`
        <g class="blame">
          <circle class="ring" r=${radius + 5} />
          <g transform="translate(${-0.72 * (radius + 5)} ${-0.72 * (radius + 5)})"><circle r="11" /><text y="5.5">!</text></g>
        </g>`}
      ${role === "leader" && html`<path class="crown" d=${CROWN} transform="translate(0 ${-radius - 10})" />`}
      <text class="name" y=${radius > 33 ? -1 : 0} font-size=${size}>${member.name}</text>${" "}
      ${app.shows("term") && html`<text class="detail" y=${radius * 0.42}>term ${member.term}</text>`}${" "}
      ${(role !== "follower" || !layout.isCrowded) && html`
        <text class="role halo" y=${radius + (isSelected ? 26 : 23)}>${roleText(member, role)}</text>`}
      ${member.votes && html`<${Votes} state=${state} member=${member} layout=${layout} />`}
    </g>`;
}

/** A candidate's votes, each on the side that faces the member it came from. */
function Votes({ state, member, layout }) {
  const here = layout.at.get(member.id);
  const voters = votersOf(state, member.id);
  return [...layout.at].filter(([id]) => voters.includes(id)).map(([id, there]) => {
    const isOwn = id === member.id;
    const angle = isOwn ? -Math.PI / 2 : Math.atan2(there.y - here.y, there.x - here.x);
    const distance = layout.radius + 6;
    const vote = member.votes[id];
    const { mark } = shapeOf({ type: "vote", refused: vote === false });
    const kind = vote === undefined ? "open" : vote ? "granted" : "refused";
    return html`
      <g key=${id} class="vote ${kind}"
        transform="translate(${distance * Math.cos(angle)} ${distance * Math.sin(angle)})">
        <circle r="7" />
        ${vote !== undefined && html`<path d=${mark} />`}
      </g>`;
  });
}

function roleText(member, role = member.role) {
  if (member.state !== "up") return member.state;
  if (isCandidate(member)) {
    const votes = Object.values(member.votes ?? {}).filter(Boolean).length;
    return `${role}, ${votes} ${votes === 1 ? "vote" : "votes"}`;
  }
  return role;
}

/** A description of a member, for screen readers. */
function memberText(state, member) {
  const parts = [`${member.name} term ${member.term} ${roleText(member)}`];
  if (member.vote) parts.push(`voted for ${nameOf(state, member.vote)}`);
  parts.push(`committed up to entry ${member.commit}`);
  if (blamed(state).member === member.id) parts.push("has broken the rule");
  return parts.join(", ");
}

function Tip({ state, hovered: { message, x, y }, layout }) {
  const side = x > layout.width / 2 ? "left" : "right";
  return html`
    <div class="tip ${side}" style="left: ${x}px; top: ${y}px">
      <b>${nameOf(state, message.from)} → ${nameOf(state, message.to)}</b> ${typeText(message.type)}, term ${message.term}
      ${message.text && html`<br />${messageText(message)}`}
    </div>`;
}

export function Legend() {
  return html`
    <ul class="legend" aria-label="Message types">
      ${LEGEND.map(([message, text]) => {
        const { outline, isFilled, mark, sign } = shapeOf(message);
        return html`
          <li key=${text}>
            <svg width="24" height="22" viewBox="-12 -11 24 22" aria-hidden="true" class=${isFilled ? "filled" : ""}>
              <path class="outline" d=${outline} />
              ${mark && html`<path class="mark" d=${mark} />`}
              ${sign && html`<text y="4">${sign}</text>`}
            </svg>
            ${text}
          </li>`;
      })}
    </ul>`;
}
