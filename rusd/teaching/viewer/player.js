// Which time the page shows, and how it advances: playing a recording, following a live lab, or rewinding.

const LIVE_DELAY = 120; // ms of real time that the page stays behind a lab, so that events arrive before they are due
const CATCH_UP = 0.08; // the fraction of the clock's error that each frame corrects

export class Player {
  /**
   * `history` can grow while it is played.  `isLive` is whether it comes from a running lab.  `stops` are times at which
   * playing stops, in ascending order, because there is something to read.
   */
  constructor(history, { isLive = false, stops = [] } = {}) {
    this.history = history;
    this.isLive = isLive;
    this.stops = stops;
    this.follows = isLive; // whether the page shows a lab's current state
    this.isPlaying = isLive;
    this.speed = 1; // ms of the cluster's time for each ms of real time
    this.clock = { now: 0, speed: 1, received: 0 }; // the latest values from the lab
    this.time = history.start;
    this.cursor = history.cursorAt(this.time);
    this.version = 0; // incremented on each visible change
    this.onEvent = () => {}; // called for each event that passes while time moves forward
  }

  get state() {
    return this.cursor.state;
  }

  get end() {
    return Math.max(this.history.end, this.clock.now);
  }

  /** Synchronize with the lab's clock.  `real` is the time of performance.now(). */
  setClock(now, speed, real) {
    this.clock = { now, speed, received: real };
    if (this.follows && speed > 0) this.speed = speed;
  }

  /** Let `elapsed` ms of real time pass.  `real` is the time of performance.now(). */
  tick(elapsed, real) {
    if (this.follows) this._follow(elapsed, real);
    else if (this.isPlaying) {
      const stop = this.stops.find((time) => time > this.time);
      const time = this.time + elapsed * this.speed;
      if (time >= stop) this.isPlaying = false;
      this._move(Math.min(time, stop ?? Infinity));
      if (this.time >= this.end) {
        if (this.isLive) this.goLive();
        else this.isPlaying = false;
      }
    }
  }

  _follow(elapsed, real) {
    const { now, speed, received } = this.clock;
    if (speed === 0) {
      this._move(Math.min(now, this.time + Math.max(elapsed * 0.5, (now - this.time) * 0.2)));
      return;
    }
    const aim = now + (real - received - LIVE_DELAY) * speed;
    const expected = this.time + elapsed * speed;
    const error = aim - expected;
    const time = Math.abs(error) > 1000 * speed ? aim : expected + error * CATCH_UP;
    this._move(Math.max(this.time, Math.min(time, now)));
  }

  _move(time) {
    this.time = Math.min(time, this.end);
    // Do this even if the time is unchanged, because members can be killed and keys written while it is stopped.
    this.cursor.advance(this.time, (event, state) => {
      this.version += 1;
      this.onEvent(event, state);
    });
  }

  /** Show another time.  A live page then stays there until `goLive`. */
  seek(time) {
    this.follows = false;
    this.isPlaying = false;
    this.time = Math.min(Math.max(time, this.history.start), this.end);
    this.cursor = this.history.cursorAt(this.time);
    this.version += 1;
  }

  play(speed = this.speed) {
    if (!this.isLive && this.time >= this.end) this.seek(this.history.start);
    this.speed = speed;
    this.isPlaying = true;
  }

  pause() {
    this.isPlaying = false;
  }

  step(direction) {
    const time = direction > 0 ? this.history.nextStep(this.time) : this.history.previousStep(this.time);
    this.seek(time ?? (direction > 0 ? this.end : this.history.start));
  }

  goLive() {
    this.follows = true;
    this.isPlaying = true;
    this.speed = this.clock.speed || this.speed;
    this.time = this.clock.now;
    this.cursor = this.history.cursorAt(this.time);
    this.version += 1;
  }
}
